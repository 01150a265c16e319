# Scrapes a cluster on this machine: prometheus --config.file deploy/prometheus/prometheus.yml
# docs/monitoring.md explains how to adapt it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alerts expect this job name.
  - job_name: presence
    # Each gateway lists all gateways of its zone, so the targets follow `presence scale`.
    # Name two gateways of each zone, on machines that stay or behind a name that follows them.
    # Prometheus scrapes a target once, however often it is listed.
    http_sd_configs:
      - url: http://127.0.0.1:9480/targets
        refresh_interval: 30s
        # authorization: {type: Bearer, credentials_file: /etc/presence/metrics-token}
      - url: http://127.0.0.1:9481/targets
        refresh_interval: 30s
        # authorization: {type: Bearer, credentials_file: /etc/presence/metrics-token}
    # With --metrics-token-file, enable this line and the two above.
    # authorization: {type: Bearer, credentials_file: /etc/presence/metrics-token}
