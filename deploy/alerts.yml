# Alerts for Prometheus. `severity: page` wakes somebody, `severity: ticket` can wait for the morning.
groups:
  - name: rewinddb
    rules:
      - alert: RewindDBDown
        expr: up{job="rewinddb"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Look at the end of its log: it says why it stopped, and what to do."

      - alert: RewindDBWithoutLeader
        expr: rewinddb_has_leader == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} knows no leader: nothing can be written there"
          description: "`rewinddb status` names the members that are unreachable or slow."

      - alert: RewindDBMemberDown
        expr: min by (member) (rewinddb_member_up) == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Member {{ $labels.member }} does not answer the others"
          description: "The cluster goes on while a majority is there: `rewinddb status` tells how many may still be lost."

      - alert: RewindDBStalled
        expr: rewinddb_stalled == 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is held up by its {{ $labels.cause }}"
          description: "`rewinddb status` says what it waits for, and for how long."

      - alert: RewindDBSlowSyncs
        expr: histogram_quantile(0.9, rate(rewinddb_log_sync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "One sync in ten takes more than {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "Every durable write waits for a sync. Check the disk and its limits."

      - alert: RewindDBFrequentElections
        expr: max(increase(rewinddb_elections_total{kind="failover"}[1h])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "The cluster has lost its leader {{ $value | humanize }} times in an hour"
          description: "Look for restarts, stalls and lost connections in the members' logs."

      - alert: RewindDBCriticalIssue
        expr: max by (type) (rewinddb_issues{critical="true"}) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Critical issue {{ $labels.type }}"
          description: "`rewinddb status` shows what is wrong. Backups that fail are told of here, too."

      - alert: RewindDBStorageDamaged
        expr: rewinddb_storage_damaged == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The rows of {{ $labels.instance }} are damaged"
          description: "`rewinddb status` shows whether another member is replacing them, or the command that does."

      - alert: RewindDBDamageFound
        expr: time() - rewinddb_storage_finding_timestamp_seconds < 24 * 3600
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} found a damaged file {{ $value | humanizeDuration }} ago"
          description: "Check its disk, even if the damage is repaired. `rewinddb status` names the file."

      - alert: RewindDBScrubOverdue
        expr: time() - rewinddb_storage_scrub_timestamp_seconds > 2 * 24 * 3600
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has not completed a scrub lately"
          description: "Raise `storage.scrub_bytes_per_second`, or run `rewinddb verify --storage`."

      - alert: RewindDBDiskFillsUp
        expr: >-
          rewinddb_disk_free_bytes / rewinddb_disk_size_bytes < 0.2
          and predict_linear(rewinddb_disk_free_bytes[6h], 24 * 3600) < 0
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day"
          description: "{{ $value | humanizePercentage }} of it is free."

      - alert: RewindDBMemberBehind
        expr: max by (member) (rewinddb_member_lag_entries) > 10000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Member {{ $labels.member }} lacks {{ $value }} entries of the log"
          description: "Its disk or its network is slower than the others'."

      - alert: RewindDBVaultBehind
        expr: max by (vault) (rewinddb_vault_gap_seconds) > 900
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Vault {{ $labels.vault }} lacks the changes of the last {{ $value | humanizeDuration }}"
          description: "`rewinddb vault check` says why."

      - alert: RewindDBStandbyUnhealthy
        expr: rewinddb_standby_healthy == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The standby {{ $labels.instance }} is not ready for a promotion"
          description: "`rewinddb standby status --data-dir DIR` on its machine says why."

      - alert: RewindDBSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(rewinddb_query_duration_seconds_bucket[5m]))) > 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "One query in a hundred waits more than a second on {{ $labels.instance }}"
          description: "`logging.slow_query_ms` names such queries in the log."

      - alert: RewindDBStalls
        expr: rewinddb_loop_lag_seconds > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} serves nobody for {{ $value | humanizeDuration }} at a time"
          description: "Its machine has too few processors for what runs on it, or its disk blocks."
