# Alerts for any service on this library. The label `job` must identify one cluster.
# docs/monitoring.md shows how to turn the runbook paths into URLs.
groups:
  - name: paxos
    rules:
      # The targets of jobs that have "paxos" in their name, or had our metrics in the last day.
      - record: instance:paxos:up
        expr: up{job=~".*paxos.*"} or (up and on (job) last_over_time(paxos_ready[1d]))

      # The range covers targets that service discovery has dropped.
      - alert: PaxosClusterUnavailable
        expr: |-
          group by (job) (instance:paxos:up or last_over_time(paxos_ready[1h]))
          unless on (job) paxos_ready == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} is ready."
          runbook_url: docs/monitoring.md#no-node-is-ready

      # A host that is cut off counts every group, so an unready one is not believed alone.
      - alert: PaxosGroupsUnavailable
        expr: |-
          min by (job) (paxos_catalog_groups_unavailable) > 0
          or max by (job) (paxos_catalog_groups_unavailable and on (job, instance) paxos_ready == 1) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have no quorum."
          runbook_url: docs/monitoring.md#groups-have-no-quorum-or-no-leader

      - alert: PaxosStateDiverged
        expr: paxos_problem{name=~"state_diverged|state_disputed|divergence_alarm"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          runbook_url: docs/state-comparison.md#state-comparison-and-repair

      - alert: PaxosHistoryConflict
        expr: paxos_problem{name="history_conflict"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The log of {{ $labels.instance }} differs from a member's."
          runbook_url: docs/troubleshooting.md#history-diverged

      - alert: PaxosClusterContested
        expr: max by (job) (paxos_problem{name="contested"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A second cluster claims the place of {{ $labels.job }}."
          runbook_url: docs/backup.md#when-a-node-waits

      - alert: PaxosDiskLow
        expr: max by (job, instance) (paxos_problem{name=~"disk_low|disk_full"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} lacks disk space, and refuses to add data."
          runbook_url: docs/troubleshooting.md#full-disk

      - alert: PaxosMemoryLow
        expr: paxos_problem{name="memory_low"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} lacks memory, and refuses to add data."
          runbook_url: docs/troubleshooting.md#low-memory

      - alert: PaxosNodeDown
        expr: instance:paxos:up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not answer."
          runbook_url: docs/monitoring.md#a-node-is-down-or-not-ready

      - alert: PaxosNodeNotReady
        expr: paxos_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is not ready."
          runbook_url: docs/monitoring.md#a-node-is-down-or-not-ready

      - alert: PaxosNodeRestarting
        expr: sum by (job, instance) (resets(paxos_uptime_seconds[30m])) > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting."
          runbook_url: docs/monitoring.md#a-node-is-down-or-not-ready

      - alert: PaxosRedundancyReduced
        expr: max by (job) (paxos_problem{name=~"members_missing|groups_under_replicated|hosts_dead"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Some replicas of {{ $labels.job }} are down or behind."
          runbook_url: docs/membership.md#replacing-a-node

      - alert: PaxosGroupsDegraded
        expr: max by (job) (paxos_catalog_groups_degraded) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} groups of {{ $labels.job }} have too few hosts."
          runbook_url: docs/membership.md#adding-a-node

      - alert: PaxosReplicasNotServing
        expr: |-
          paxos_groups_leaderless + paxos_groups_stopped + paxos_groups_failed > 0
          or on (job, instance) topics_partitions_leaderless > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Some replicas on {{ $labels.instance }} have stopped or know no leader."
          runbook_url: docs/monitoring.md#groups-have-no-quorum-or-no-leader

      # Transfers and new groups cause campaigns too.
      - alert: PaxosFrequentElections
        expr: |-
          sum by (job) (rate(paxos_campaigns_total[5m]) - rate(paxos_transfers_taken_total[5m]))
          > 1 / 60
          unless on (job) changes(paxos_catalog_groups[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} keeps holding elections."
          runbook_url: docs/monitoring.md#elections-are-frequent

      - alert: PaxosDiskSlow
        expr: histogram_quantile(0.99, rate(paxos_sync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log writes of {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook_url: docs/troubleshooting.md#slow-disks

      - alert: PaxosDiskDamage
        # increase() sees nothing that was counted before the first scrape of a node or of its restart.
        expr: >-
          sum by (job, instance) (
            increase(paxos_damage_found_total[1h]) > 0
            or (paxos_damage_found_total > 0 and on (job, instance) paxos_uptime_seconds < 3600)
            or (paxos_damage_found_total > 0 unless last_over_time(paxos_damage_found_total[1d] offset 1h))
          )
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged files on its disk."
          runbook_url: docs/damage.md#when-the-alert-fires

      - alert: PaxosOverloaded
        expr: rate(paxos_requests_busy_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests because too many are pending."
          runbook_url: docs/troubleshooting.md#a-request-fails

      - alert: PaxosMemoryFilling
        expr: paxos_problem{name="memory_filling"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The data of {{ $labels.instance }} is near its memory quota."
          runbook_url: docs/troubleshooting.md#low-memory

      - alert: PaxosStoreQuota
        expr: paxos_problem{name="quota"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near or at its quota."
          runbook_url: servers/consistent-core/docs/semantics.md#quota

      - alert: PaxosSnapshotFailing
        expr: paxos_problem{name="snapshot_failed"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot make a snapshot, so its log grows."
          runbook_url: docs/troubleshooting.md#snapshots-that-fail

      - alert: PaxosClockWrong
        expr: paxos_problem{name=~"clock|clock_fault|shard_clock_ahead"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports a wrong clock."
          runbook_url: docs/monitoring.md#clocks

      - alert: PaxosPeerCertificate
        expr: paxos_problem{name=~"certificate_expiry|certificate_files"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          runbook_url: docs/security.md#certificates-instead-of-a-secret

      - alert: PaxosClientPortCertificate
        expr: paxos_problem{name=~"client_port_certificate_expiry|client_port_certificate_unusable"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          runbook_url: docs/process.md#tls

      - alert: PaxosConnectionsNearLimit
        expr: |-
          paxos_port_connections > 0.9 * paxos_port_connections_max
          or rate(paxos_port_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at or near its limit of connections."
          runbook_url: docs/process.md#connections

      - alert: PaxosDescriptorsNearLimit
        expr: process_open_fds > 0.95 * process_max_fds and on (job, instance) paxos_ready
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running out of file descriptors."
          runbook_url: docs/troubleshooting.md#out-of-file-descriptors

      - alert: PaxosLogLinesDropped
        expr: rate(paxos_output_dropped_lines_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops log lines because their reader is too slow."
          runbook_url: docs/process.md#logging

      - alert: PaxosBackupFailing
        expr: max by (job, name) (paxos_problem{name=~"backup_failed|backup_slow|backup_unverified|backup_clock"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} reports {{ $labels.name }}."
          runbook_url: docs/backup.md#monitoring-backups

      - alert: PaxosBackupOld
        expr: |-
          time() - max by (job) (paxos_backup_last_success_timestamp_seconds)
          > 3 * max by (job) (paxos_backup_interval_seconds > 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The newest backup of {{ $labels.job }} is over three intervals old."
          runbook_url: docs/backup.md#monitoring-backups

      - alert: PaxosBackupNotVerified
        expr: |-
          time() - max by (job) (paxos_backup_last_verified_timestamp_seconds)
          > 3 * max by (job) (paxos_backup_verify_interval_seconds > 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "No backup of {{ $labels.job }} was read back for three intervals."
          runbook_url: docs/backup.md#monitoring-backups

      # PaxosNodeNotReady covers the problems that are not warnings. A correct client can cause those about queries.
      - alert: PaxosProblem
        expr: |-
          paxos_problem{
            severity="warning",
            name!~"state_diverged|state_disputed|divergence_alarm|history_conflict|contested",
            name!~"disk_low|disk_full|memory_low|members_missing|groups_under_replicated",
            name!~"hosts_dead|memory_filling|quota|snapshot_failed|clock|clock_fault",
            name!~"shard_clock_ahead|certificate_expiry|certificate_files",
            name!~"client_port_certificate_expiry|client_port_certificate_unusable",
            name!~"client_port_full|backup_failed|backup_slow|backup_unverified|backup_clock",
            name!~"groups_unavailable",
          }
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          runbook_url: docs/monitoring.md#health
