# promtool test rules alerts-test.yaml
# Each test expects no alert a minute early, and then its own alert, once, and no other.
# Series of other instances and jobs are cases that must not fire.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: PaxosClusterUnavailable
    interval: 1m
    input_series:
      - series: paxos_ready{job="paxos", instance="a"}
        values: 1 stale
      - series: paxos_ready{job="other", instance="a"}
        values: 1x90
    promql_expr_test:
      - { expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 2m }
      - expr: *firing
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="PaxosClusterUnavailable"}', value: 1 }]

  - name: PaxosGroupsUnavailable
    interval: 1m
    input_series:
      - series: paxos_catalog_groups_unavailable{job="paxos", instance="a"}
        values: 2x90
      - series: paxos_ready{job="paxos", instance="a"}
        values: 1x90
      - series: paxos_catalog_groups_unavailable{job="paxos", instance="b"}
        values: 0x90
      - series: paxos_catalog_groups_unavailable{job="other", instance="a"}
        values: 9x90
      - series: paxos_catalog_groups_unavailable{job="other", instance="b"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosGroupsUnavailable"}', value: 1 }]

  - name: PaxosStateDiverged
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="divergence_alarm", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 0m }
      - expr: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="PaxosStateDiverged"}', value: 1 }]

  - name: PaxosHistoryConflict
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="history_conflict", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 0m }
      - expr: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="PaxosHistoryConflict"}', value: 1 }]

  - name: PaxosClusterContested
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="contested", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 0m }
      - expr: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="PaxosClusterContested"}', value: 1 }]

  - name: PaxosDiskLow
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="disk_full", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosDiskLow"}', value: 1 }]

  - name: PaxosMemoryLow
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="memory_low", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosMemoryLow"}', value: 1 }]

  - name: PaxosNodeDown
    interval: 1m
    input_series:
      - series: up{job="queue", instance="a"}
        values: 0x90
      - series: paxos_ready{job="queue", instance="b"}
        values: 1x90
      - series: up{job="unrelated", instance="a"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 4m }
      - expr: *firing
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="PaxosNodeDown"}', value: 1 }]

  - name: PaxosNodeNotReady
    interval: 1m
    input_series:
      - series: paxos_ready{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_ready{job="paxos", instance="b"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosNodeNotReady"}', value: 1 }]

  - name: PaxosNodeRestarting
    interval: 1m
    input_series:
      - series: paxos_uptime_seconds{job="paxos", instance="a"}
        values: 90 5 65 5 65 5+60x9
      - series: paxos_uptime_seconds{job="paxos", instance="b"}
        values: 90 5+60x20
    promql_expr_test:
      - { expr: *firing, eval_time: 5m }
      - expr: *firing
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="PaxosNodeRestarting"}', value: 1 }]

  - name: PaxosRedundancyReduced
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="hosts_dead", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *firing
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="PaxosRedundancyReduced"}', value: 1 }]

  - name: PaxosGroupsDegraded
    interval: 1m
    input_series:
      - series: paxos_catalog_groups_degraded{job="paxos", instance="a"}
        values: 2x90
      - series: paxos_catalog_groups_degraded{job="other", instance="a"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *firing
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="PaxosGroupsDegraded"}', value: 1 }]

  - name: PaxosReplicasNotServing
    interval: 1m
    input_series:
      - series: paxos_groups_leaderless{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_groups_stopped{job="paxos", instance="a"}
        values: 1x90
      - series: paxos_groups_failed{job="paxos", instance="a"}
        values: 0x90
      - series: topics_partitions_leaderless{job="paxos", instance="b"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 4m }
      - expr: *firing
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="PaxosReplicasNotServing"}', value: 1 }]

  - name: PaxosFrequentElections
    interval: 1m
    input_series:
      - series: paxos_campaigns_total{job="paxos", instance="a"}
        values: 0+20x90
      - series: paxos_transfers_taken_total{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_campaigns_total{job="other", instance="a"}
        values: 0+20x90
      - series: paxos_transfers_taken_total{job="other", instance="a"}
        values: 0+20x90
    promql_expr_test:
      - { expr: *firing, eval_time: 15m }
      - expr: *firing
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="PaxosFrequentElections"}', value: 1 }]

  - name: PaxosDiskSlow
    interval: 1m
    input_series:
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="a", le="0.1"}
        values: 0+50x90
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="a", le="1"}
        values: 0+100x90
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="a", le="+Inf"}
        values: 0+100x90
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="b", le="0.1"}
        values: 0+100x90
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="b", le="1"}
        values: 0+100x90
      - series: paxos_sync_duration_seconds_bucket{job="paxos", instance="b", le="+Inf"}
        values: 0+100x90
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - expr: *firing
        eval_time: 11m
        exp_samples: [{ labels: '{alertname="PaxosDiskSlow"}', value: 1 }]

  - name: PaxosDiskDamage
    interval: 1m
    input_series:
      - series: paxos_damage_found_total{job="paxos", instance="a", place="log"}
        values: 0 1x90
      - series: paxos_damage_found_total{job="paxos", instance="b", place="log"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: &damage [{ labels: '{alertname="PaxosDiskDamage"}', value: 1 }]
      - { expr: *firing, eval_time: 62m }

  - name: PaxosDiskDamage, found before the first scrape, and again at a restart
    interval: 1m
    input_series:
      - series: paxos_damage_found_total{job="paxos", instance="a", place="log"}
        values: 1x300
      - series: paxos_uptime_seconds{job="paxos", instance="a"}
        values: 7200+60x99 10+60x200
    promql_expr_test:
      - { expr: *firing, eval_time: 0m }
      - { expr: *firing, eval_time: 1m, exp_samples: *damage }
      - { expr: *firing, eval_time: 62m }
      - { expr: *firing, eval_time: 101m, exp_samples: *damage }
      - { expr: *firing, eval_time: 162m }

  - name: PaxosDiskDamage does not return after a gap in the scrapes
    interval: 1m
    input_series:
      - series: paxos_damage_found_total{job="paxos", instance="a", place="log"}
        values: 1x100 stale _x90 1x100
    promql_expr_test:
      - { expr: *firing, eval_time: 200m }

  - name: PaxosOverloaded
    interval: 1m
    input_series:
      - series: paxos_requests_busy_total{job="paxos", instance="a"}
        values: 0+5x90
      - series: paxos_requests_busy_total{job="paxos", instance="b"}
        values: 7x90
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - expr: *firing
        eval_time: 11m
        exp_samples: [{ labels: '{alertname="PaxosOverloaded"}', value: 1 }]

  - name: PaxosMemoryFilling
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="memory_filling", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosMemoryFilling"}', value: 1 }]

  - name: PaxosStoreQuota
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="quota", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosStoreQuota"}', value: 1 }]

  - name: PaxosSnapshotFailing
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="snapshot_failed", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosSnapshotFailing"}', value: 1 }]

  - name: PaxosClockWrong
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="shard_clock_ahead", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosClockWrong"}', value: 1 }]

  - name: PaxosPeerCertificate
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="certificate_files", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosPeerCertificate"}', value: 1 }]

  - name: PaxosClientPortCertificate
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="client_port_certificate_unusable", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosClientPortCertificate"}', value: 1 }]

  - name: PaxosConnectionsNearLimit
    interval: 1m
    input_series:
      - series: paxos_port_connections{job="paxos", instance="a"}
        values: 95x90
      - series: paxos_port_connections_max{job="paxos", instance="a"}
        values: 100x90
      - series: paxos_port_connections{job="paxos", instance="b"}
        values: 85x90
      - series: paxos_port_connections_max{job="paxos", instance="b"}
        values: 100x90
    promql_expr_test:
      - { expr: *firing, eval_time: 9m }
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="PaxosConnectionsNearLimit"}', value: 1 }]

  - name: PaxosDescriptorsNearLimit
    interval: 1m
    input_series:
      - series: paxos_ready{job="paxos", instance="a"}
        values: 1x90
      - series: process_open_fds{job="paxos", instance="a"}
        values: 99x90
      - series: process_max_fds{job="paxos", instance="a"}
        values: 100x90
      - series: process_open_fds{job="unrelated", instance="a"}
        values: 99x90
      - series: process_max_fds{job="unrelated", instance="a"}
        values: 100x90
    promql_expr_test:
      - { expr: *firing, eval_time: 4m }
      - expr: *firing
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="PaxosDescriptorsNearLimit"}', value: 1 }]

  - name: PaxosLogLinesDropped
    interval: 1m
    input_series:
      - series: paxos_output_dropped_lines_total{job="paxos", instance="a"}
        values: 0+5x90
      - series: paxos_output_dropped_lines_total{job="paxos", instance="b"}
        values: 7x90
    promql_expr_test:
      - { expr: *firing, eval_time: 10m }
      - expr: *firing
        eval_time: 11m
        exp_samples: [{ labels: '{alertname="PaxosLogLinesDropped"}', value: 1 }]

  - name: PaxosBackupFailing
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="backup_clock", severity="warning"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *firing
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="PaxosBackupFailing"}', value: 1 }]

  - name: PaxosBackupOld
    interval: 1m
    input_series:
      - series: paxos_backup_last_success_timestamp_seconds{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_backup_interval_seconds{job="paxos", instance="a"}
        values: 60x90
      - series: paxos_backup_last_success_timestamp_seconds{job="other", instance="a"}
        values: 0x90
      - series: paxos_backup_last_success_timestamp_seconds{job="other", instance="b"}
        values: 0+60x90
      - series: paxos_backup_interval_seconds{job="other", instance="a"}
        values: 60x90
      - series: paxos_backup_last_success_timestamp_seconds{job="off", instance="a"}
        values: 0x90
      - series: paxos_backup_interval_seconds{job="off", instance="a"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 33m }
      - expr: *firing
        eval_time: 34m
        exp_samples: [{ labels: '{alertname="PaxosBackupOld"}', value: 1 }]

  - name: PaxosBackupNotVerified
    interval: 1m
    input_series:
      - series: paxos_backup_last_verified_timestamp_seconds{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_backup_verify_interval_seconds{job="paxos", instance="a"}
        values: 60x90
      - series: paxos_backup_last_verified_timestamp_seconds{job="other", instance="a"}
        values: 0x90
      - series: paxos_backup_last_verified_timestamp_seconds{job="other", instance="b"}
        values: 0+60x90
      - series: paxos_backup_verify_interval_seconds{job="other", instance="a"}
        values: 60x90
      - series: paxos_backup_last_verified_timestamp_seconds{job="off", instance="a"}
        values: 0x90
      - series: paxos_backup_verify_interval_seconds{job="off", instance="a"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 33m }
      - expr: *firing
        eval_time: 34m
        exp_samples: [{ labels: '{alertname="PaxosBackupNotVerified"}', value: 1 }]

  - name: PaxosProblem
    interval: 1m
    input_series:
      - series: paxos_problem{job="paxos", instance="a", name="settings_mismatch", severity="warning"}
        values: 1x90
      - series: paxos_problem{job="paxos", instance="a", name="catching_up", severity="unready"}
        values: 1x90
    promql_expr_test:
      - { expr: *firing, eval_time: 14m }
      - expr: *firing
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="PaxosProblem"}', value: 1 }]

  - name: a cluster that has never answered
    interval: 1m
    input_series:
      - series: up{job="paxos", instance="a"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosClusterUnavailable"}', value: 1 }]

  - name: a cluster without a quorum
    interval: 1m
    input_series:
      - series: paxos_ready{job="paxos", instance="a"}
        values: 0x90
      - series: paxos_ready{job="paxos", instance="b"}
        values: 0x90
    promql_expr_test:
      - { expr: *firing, eval_time: 1m }
      - expr: *firing
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="PaxosClusterUnavailable"}', value: 1 }]
    alert_rule_test:
      - alertname: PaxosClusterUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: paxos, severity: critical }
            exp_annotations:
              summary: No node of paxos is ready.
              runbook_url: docs/monitoring.md#no-node-is-ready
