# For `promtool test rules`: the shipped rules with their real durations.
rule_files: [../../../deploy/prometheus/alerts.yml]
evaluation_interval: 30s

tests:
  - name: Two gateways that report one trouble make one alert, and a quick restart makes none
    interval: 30s
    input_series:
      - {series: 'up{job="presence", instance="g0"}', values: 1x20}
      - series: presence_trouble{instance="g0", zone="a", kind="process_silent", subject="node-2"}
        values: 1 stale _ _ 1 1 1 1 stale
      - series: presence_trouble{instance="g1", zone="a", kind="process_silent", subject="node-2"}
        values: 1 stale _ _ 1 1 1 1 stale
      - {series: 'presence_trouble{instance="g0", zone="a", kind="process_silent"}', values: 0x20}
    promql_expr_test:
      - {eval_time: 150s, expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})'}
      - eval_time: 3m
        expr: *firing
        exp_samples: [{labels: '{alertname="PresenceProcessSilent"}', value: 1}]
      - {eval_time: 4m, expr: *firing}

  - name: A gateway that cannot be scraped
    interval: 1m
    input_series:
      - {series: 'up{job="presence", instance="g0"}', values: 1 0 0 0 0}
    promql_expr_test:
      - {eval_time: 2m, expr: *firing}
      - eval_time: 3m
        expr: *firing
        exp_samples: [{labels: '{alertname="PresenceGatewayUnreachable"}', value: 1}]

  - name: No gateway at all
    input_series: []
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples: [{labels: '{alertname="PresenceNoGateways"}', value: 1}]

  - name: Each trend fires for the process beyond its threshold, and not for the one within
    interval: 1m
    input_series:
      - {series: 'up{job="presence", instance="g0"}', values: 1x30}
      - {series: 'presence_process_start_time_seconds{zone="a", process="node-0"}', values: 1 2 3 4x27}
      - {series: 'presence_process_start_time_seconds{zone="a", process="node-1"}', values: 1 2 3x28}
      - {series: 'presence_seat_up{zone="a", seat="g0"}', values: 1x14 0 1 0 1 0 1x10}
      - {series: 'presence_seat_up{zone="a", seat="g1"}', values: 1x14 0 1 0 1x12}
      - {series: 'presence_process_cpu_seconds_total{zone="a", process="node-0"}', values: 0+54x30}
      # Two gateways report this process. Their sum would exceed the threshold.
      - {series: 'presence_process_cpu_seconds_total{instance="g0", zone="a", process="node-1"}', values: 0+42x30}
      - {series: 'presence_process_cpu_seconds_total{instance="g1", zone="a", process="node-1"}', values: 0+42x30}
      - {series: 'presence_connections{zone="a", seat="g0"}', values: 90x30}
      - {series: 'presence_connections{zone="a", seat="g1"}', values: 70x30}
      - {series: 'presence_connections_max{zone="a", seat="g0"}', values: 100x30}
      - {series: 'presence_connections_max{zone="a", seat="g1"}', values: 100x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="1.0"}', values: 0+95x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="2.5"}', values: 0+100x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="+Inf"}', values: 0+100x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="1.0"}', values: 0+995x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="2.5"}', values: 0+1000x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="+Inf"}', values: 0+1000x30}
      - {series: 'presence_storage_free_bytes{zone="a", seat="w0"}', values: 400000000x30}
      - {series: 'presence_storage_free_bytes{zone="a", seat="w1"}', values: 600000000x30}
      - {series: 'presence_webhooks_total{zone="a", seat="w0", outcome="abandoned"}', values: 0x19 1x10}
      - {series: 'presence_webhooks_total{zone="a", seat="w1", outcome="abandoned"}', values: 5x30}
      - {series: 'presence_webhooks_total{zone="a", seat="w1", outcome="failed"}', values: 0+9x30}
    promql_expr_test:
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="PresenceProcessRestarting"}', value: 1}
          - {labels: '{alertname="PresenceProcessUnsteady"}', value: 1}
          - {labels: '{alertname="PresenceProcessBusy"}', value: 1}
          - {labels: '{alertname="PresenceGatewayNearlyFull"}', value: 1}
          - {labels: '{alertname="PresenceChangesSlow"}', value: 1}
          - {labels: '{alertname="PresenceDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="PresenceWebhooksAbandoned"}', value: 1}
