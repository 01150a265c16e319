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

  - name: A lost source still lists g0 where it was. The alert ends once g0 answers elsewhere
    interval: 1m
    input_series:
      - {series: 'up{job="presence", gateway="a/g0", instance="m0:9480"}', values: 0x20}
      - {series: 'up{job="presence", gateway="a/g0", instance="m2:9480"}', values: _x5 1x15}
      - {series: 'up{job="presence", gateway="a/g1", instance="m1:9481"}', values: 1x20}
      - {series: 'presence_shards{gateway="a/g0", instance="m2:9480", zone="a", seat="g0"}', values: _x5 4x15}
      - {series: 'presence_shards{gateway="a/g1", instance="m1:9481", zone="a", seat="g1"}', values: 4x20}
      - {series: 'presence_seat_up{gateway="a/g1", instance="m1:9481", zone="a", seat="g0"}', values: 0x4 1x15}
      # A gateway that runs, but cannot be scraped from the tenth minute on.
      - {series: 'up{job="presence", gateway="a/g2", instance="m3:9482"}', values: _x10 0x10}
      - {series: 'presence_seat_up{gateway="a/g1", instance="m1:9481", zone="a", seat="g2"}', values: _x10 1x10}
      - {series: 'presence_seat_up{gateway="a/g0", instance="m2:9480", zone="a", seat="g2"}', values: _x10 1x10}
    promql_expr_test:
      - eval_time: 4m
        expr: &targets count by (instance) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{instance="m0:9480"}', value: 1}]
      - {eval_time: 5m, expr: *targets}
      - {eval_time: 13m, expr: *targets, exp_samples: [{labels: '{instance="m3:9482"}', value: 1}]}

  - name: A gateway that scaling has removed is excused, but not by another zone
    interval: 1m
    input_series:
      - {series: 'up{job="presence", gateway="a/g0", instance="m0:9480"}', values: 1x10}
      - {series: 'up{job="presence", gateway="a/g1", instance="m1:9481"}', values: 0x10}
      - {series: 'up{job="presence", gateway="b/g0", instance="far:9480"}', values: 0x10}
      - {series: 'presence_shards{gateway="a/g0", instance="m0:9480", zone="a", seat="g0"}', values: 4x10}
      - {series: 'presence_seat_up{gateway="a/g0", instance="m0:9480", zone="a", seat="g0"}', values: 1x10}
    promql_expr_test:
      - {eval_time: 5m, expr: *targets, exp_samples: [{labels: '{instance="far:9480"}', value: 1}]}

  - name: In a pool with a target for each machine, the alert ends once its nodes run elsewhere
    interval: 1m
    input_series:
      - {series: 'up{job="presence", instance="m0:9479"}', values: 1x10}
      - {series: 'up{job="presence", instance="m1:9479"}', values: 0x10}
      - {series: 'presence_shards{instance="m0:9479", zone="a", seat="g0"}', values: 4x10}
      - {series: 'presence_shards{instance="m0:9479", zone="a", seat="g1"}', values: _x5 4x5}
      - {series: 'presence_seat_up{instance="m0:9479", zone="a", seat="g0"}', values: 1x10}
      - {series: 'presence_seat_up{instance="m0:9479", zone="a", seat="g1"}', values: 0x4 1x5}
    promql_expr_test:
      - {eval_time: 4m, expr: *targets, exp_samples: [{labels: '{instance="m1:9479"}', value: 1}]}
      - {eval_time: 5m, expr: *targets}

  - name: No gateway at all
    interval: 1m
    input_series: [{series: 'up{job="presence", instance="g0"}', values: _x4 1}]
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples: [{labels: '{alertname="PresenceNoGateways"}', value: 1}]
      - {eval_time: 4m, expr: *firing}

  - name: Each trend fires for the process beyond its threshold, not for the one within, and ends
    interval: 1m
    input_series:
      - {series: 'up{job="presence", instance="g0"}', values: 1x50}
      - {series: 'presence_process_start_time_seconds{zone="a", process="node-0"}', values: 1 2 3 4x47}
      - {series: 'presence_process_start_time_seconds{zone="a", process="node-1"}', values: 1 2 3x28}
      - {series: 'presence_seat_up{zone="a", seat="g0"}', values: 1x14 0 1 0 1 0 1x30}
      - {series: 'presence_seat_up{zone="a", seat="g1"}', values: 1x14 0 1 0 1x12}
      - {series: 'presence_process_cpu_seconds_total{zone="a", process="node-0"}', values: 0+54x30 1621+1x20}
      # Two gateways report this process. Their sum would exceed the threshold.
      - {series: 'presence_process_cpu_seconds_total{instance="g0", zone="a", process="node-1"}', values: 0+42x30}
      - {series: 'presence_process_cpu_seconds_total{instance="g1", zone="a", process="node-1"}', values: 0+42x30}
      - {series: 'presence_connections{zone="a", seat="g0"}', values: 90x30 70x20}
      - {series: 'presence_connections{zone="a", seat="g1"}', values: 70x30}
      - {series: 'presence_connections_max{zone="a", seat="g0"}', values: 100x50}
      - {series: 'presence_connections_max{zone="a", seat="g1"}', values: 100x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="1.0"}', values: 0+95x30 2950+100x19}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="2.5"}', values: 0+100x50}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="b", le="+Inf"}', values: 0+100x50}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="1.0"}', values: 0+995x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="2.5"}', values: 0+1000x30}
      - {series: 'presence_change_delay_seconds_bucket{zone="a", from_zone="a", le="+Inf"}', values: 0+1000x30}
      - {series: 'presence_storage_free_bytes{zone="a", seat="w0"}', values: 400000000x30 600000000x20}
      - {series: 'presence_storage_free_bytes{zone="a", seat="w1"}', values: 600000000x30}
      - {series: 'presence_offline_uncertain_ratio{zone="a", seat="g0"}', values: 0.25x30 0x20}
      # The wait for the clients of a killed node.
      - {series: 'presence_offline_uncertain_ratio{zone="b", seat="g0"}', values: 0x22 1x2 0x25}
      - {series: 'presence_process_cpu_wait_seconds_total{zone="a", process="node-0"}', values: 0+9x50}
      - {series: 'presence_process_cpu_wait_seconds_total{zone="a", process="node-1"}', values: 0+30x30 900x20}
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
          - {labels: '{alertname="PresenceOfflineUncertain"}', value: 1}
          - {labels: '{alertname="PresenceProcessLacksCpu"}', value: 1}
      - {eval_time: 45m, expr: *firing}
