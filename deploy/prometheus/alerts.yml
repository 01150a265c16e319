# Alert rules for presence-actors. `runbook` is a path in its source tree.
# `python -m tests.reference` lists them in docs/reference/monitoring.md.
groups:
  # One alert for each kind of trouble that `presence status` reports. Every gateway judges the
  # whole zone, and `max` makes one alert of their reports.
  - name: presence-troubles
    rules:
      - alert: PresenceMachineSilent
        expr: max by (zone, subject) (presence_trouble{kind="machine_silent"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Machine {{ $labels.subject }} of zone {{ $labels.zone }} is silent
          description: >-
            The machine is down or cut off, and its processes will start elsewhere. This ends when
            it is back or its lease has run out, unless a shard lacks its records.
          runbook: docs/operating.md#a-machine-is-lost-or-cut-off

      - alert: PresenceRaySilent
        expr: max by (zone, subject) (presence_trouble{kind="ray_silent"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Ray's control service of zone {{ $labels.zone }} does not answer
          description: >-
            Ray's head is down or cut off. Clients are served, but no process can be restarted.
            Start the head.
          runbook: docs/operating.md#the-head-restarts

      - alert: PresenceSupervisorMissing
        expr: max by (zone, subject) (presence_trouble{kind="supervisor_missing"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The supervisor of zone {{ $labels.zone }} is missing
          description: >-
            Ray has not restarted the supervisor. Clients are served, but a restarted process cannot
            rejoin. If this lasts, stop and start the cluster.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceChangeHalted
        expr: max by (zone, subject) (presence_trouble{kind="change_halted"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A change of zone {{ $labels.zone }} has halted
          description: >-
            A step of `presence scale` or `presence restart --rolling` cannot finish. Mend the cause
            that `presence status` names, or undo the change.
          runbook: docs/changes.md#while-a-change-is-under-way

      - alert: PresenceProcessSilent
        expr: max by (zone, subject) (presence_trouble{kind="process_silent"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} does not answer
          description: >-
            The process is dead, overloaded or hangs. Its shards have one replica less, and its
            clients move. End one that hangs, and Ray restarts it.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceClockOff
        expr: max by (zone, subject) (presence_trouble{kind="clock_off"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The clock of {{ $labels.subject }} is off, seen from zone {{ $labels.zone }}
          description: >-
            The clock differs from most others by more than drift_ms_max. Synchronise it. If
            `presence status` then says that a worker takes no writes, restart that worker.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceDiskFailing
        expr: max by (zone, subject) (presence_trouble{kind="disk"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} cannot save to its disk
          description: >-
            The disk is full, read-only or stuck, and the worker serves from memory. Free or mend
            it.
          runbook: docs/storage.md#trouble-with-the-disk

      - alert: PresenceBackupsFailing
        expr: max by (zone, subject) (presence_trouble{kind="backups"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Zone {{ $labels.zone }} cannot use the home of its backups
          description: >-
            The folder or bucket is out of reach, slow, or refuses. Clients are served, but after a
            start no write is confirmed until it answers. `presence status` has the cause.
          runbook: docs/storage.md#backups

      - alert: PresenceCertificateUnfit
        expr: max by (zone, subject) (presence_trouble{kind="certificate"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ $labels.subject }} in zone {{ $labels.zone }} needs attention
          description: >-
            The certificate is in the last tenth of its life, or its new files are unusable. Renew
            it.
          runbook: docs/zones.md#renew-or-change

      - alert: PresenceLinkDown
        expr: max by (zone, subject) (presence_trouble{kind="link_down"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A peer link of {{ $labels.subject }} in zone {{ $labels.zone }} is down
          description: >-
            Both ends run, but the network or TLS keeps their link closed. `presence status` has the
            link's error.
          runbook: docs/operating.md#a-link-or-a-machine-is-sick

      - alert: PresenceZoneSilent
        expr: max by (zone, subject) (presence_trouble{kind="zone_silent"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Zone {{ $labels.subject }} is silent to zone {{ $labels.zone }}
          description: >-
            That zone is down or cut off, so its users show as unreachable. If it is gone for good,
            retire it.
          runbook: docs/zones.md#retire-a-zone

      - alert: PresenceGatewayRefusing
        expr: max by (zone, subject) (presence_trouble{kind="refusing"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} refuses clients
          description: >-
            The gateway is full or overloaded, has no public keys, or refuses most tokens. Add a
            gateway, raise its limit on open files, or check the keys.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceNotReady
        expr: max by (zone, subject) (presence_trouble{kind="not_ready"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} is not ready
          description: >-
            The process cannot start, lacks shards or their records, keeps failing, or has lost its
            lease. `presence status` has the remedy.
          runbook: docs/operating.md#with-health-checks

      - alert: PresenceReplicaLagging
        expr: max by (zone, subject) (presence_trouble{kind="lag"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} lags behind a peer
          description: >-
            Changes take longer than unreachable_after_ms to arrive. Check the network and the load.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceDeltasRefused
        expr: max by (zone, subject) (presence_trouble{kind="deltas_refused"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.subject }} of zone {{ $labels.zone }} refuses other workers' messages
          description: >-
            A peer has another secret, or sends what it may not write. Look for DeltaRefused and
            MessageRefused in the log.
          runbook: docs/reference/monitoring.md#events

      - alert: PresenceReplicasShareMachine
        expr: max by (zone, subject) (presence_trouble{kind="shared_machine"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Replicas in zone {{ $labels.zone }} share machine {{ $labels.subject }}
          description: >-
            The loss of this machine would take all replicas of some shards. Start Ray on another.
          runbook: docs/operating.md#a-machine-is-lost-or-cut-off

      - alert: PresenceTriggersStuck
        expr: max by (zone, subject) (presence_trouble{kind="triggers"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Triggers of zone {{ $labels.zone }} are long due
          description: >-
            Triggers have been due for two minutes, or the zone has lost its webhook, so locks and
            seats stay taken. `presence status` says what they wait for.
          runbook: docs/monitoring.md#presence-status

      - alert: PresenceWebhooksFailing
        expr: max by (zone, subject) (presence_trouble{kind="webhooks"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The webhooks of zone {{ $labels.zone }} are failing
          description: >-
            The receiver is down or refuses them, so the backend does not learn who has left.
            `presence status` has its answer; a 401 usually means another key. This ends with the
            next attempt that succeeds, which can be 375 s away.
          runbook: docs/http-api.md#webhooks

  # Problems that show only from outside, or only over time.
  - name: presence-trends
    rules:
      # Prometheus keeps the last list of a source that is lost, so a target may be long gone. It
      # is excused if its gateway answers elsewhere, or if a scrape of its zone names no gateway
      # whose own series are missing.
      - alert: PresenceGatewayUnreachable
        expr: |-
          label_replace(up{job="presence"} == 0, "zone", "$1", "gateway", "(.+)/.+|")
          unless on (gateway) up{job="presence", gateway!=""} == 1
          unless on (zone) label_replace(
            presence_shards
            unless on (instance) (presence_seat_up{seat=~"g.+"} unless on (zone, seat) presence_shards),
            "zone", "$1", "gateway", "(.+)/.+|")
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: >-
            The gateway is down, or its metrics address or token has changed. Run `presence status`,
            and read the target's error in Prometheus.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceNoGateways
        expr: absent(up{job="presence"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus knows no gateway
          description: >-
            No address in http_sd_configs has answered since Prometheus started. Run `presence
            status`, which shows the metrics addresses.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceOfflineUncertain
        expr: max by (zone) (presence_offline_uncertain_ratio) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: An offline in zone {{ $labels.zone }} is not certain
          description: >-
            A server is silent or a shard is out, so absent users have a mark, and their triggers
            wait. `presence status` names the cause.
          runbook: docs/semantics.md#certain-and-uncertain-statuses

      - alert: PresenceProcessLacksCpu
        expr: max by (zone, process) (rate(presence_process_cpu_wait_seconds_total[2m])) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.process }} of zone {{ $labels.zone }} lacks CPU
          description: >-
            The process waits for a core over 20 % of the time, however little it uses. Move other
            work off its machine, or raise its CPU quota if it is throttled.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceProcessRestarting
        expr: max by (zone, process) (changes(presence_process_start_time_seconds[30m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.process }} of zone {{ $labels.zone }} keeps restarting
          description: >-
            The process has started at least three times in 30 minutes. Its log has the cause.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceProcessUnsteady
        expr: quantile by (zone, seat) (0.5, resets(presence_seat_up[15m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.seat }} of zone {{ $labels.zone }} keeps falling silent
          description: >-
            The process has fallen silent at least three times in 15 minutes. Check the load, memory
            and network of its machine.
          runbook: docs/operating.md#a-link-or-a-machine-is-sick

      - alert: PresenceProcessBusy
        expr: max by (zone, process) (rate(presence_process_cpu_seconds_total[5m])) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.process }} of zone {{ $labels.zone }} nearly fills its core
          description: >-
            The process uses over 80 % of a core, and serves on one thread. Add a machine to a
            pool, or run `presence scale`.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceGatewayNearlyFull
        expr: max by (zone, seat) (presence_connections / presence_connections_max) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.seat }} of zone {{ $labels.zone }} is nearly full
          description: >-
            The gateway has over 80 % of its connections, and cannot take the clients of one that
            fails. Raise its limit on open files, or add a gateway with `presence scale`.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceChangesSlow
        expr: >-
          histogram_quantile(0.99,
          sum by (zone, from_zone, le) (rate(presence_change_delay_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Changes from zone {{ $labels.from_zone }} reach subscribers in zone {{ $labels.zone }}
            late
          description: >-
            More than 1 % of changes take over a second. Compare the dashboard's panels for CPU, lag
            and clocks.
          runbook: docs/monitoring.md#alerts

      - alert: PresenceDiskNearlyFull
        expr: min by (zone, seat) (presence_storage_free_bytes) < 500e6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.seat }} of zone {{ $labels.zone }} is nearly full
          description: The data folder has less than 500 MB left. Free some space.
          runbook: docs/monitoring.md#alerts
