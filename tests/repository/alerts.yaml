# What Prometheus fires for a cluster that has lost something: promtool test rules tests/repository/alerts.yaml
rule_files: [../../examples/monitoring/alerts.yaml]
evaluation_interval: 10s
tests:
  - name: Backups stop in one cluster; in the other, the node has only restarted
    interval: 1m
    input_series:
      - {series: 'leto_last_backup_timestamp_seconds{job="leto-a", instance="a1"}', values: -93000x70}
      - {series: 'leto_last_backup_timestamp_seconds{job="leto-b", instance="b1"}', values: -3600x5 -999999x65}
      - {series: 'leto_health_condition{job="leto-b", instance="b1", condition="archive_fails"}', values: 1x70}
      - {series: 'leto_health_condition{job="leto-b", instance="b1", condition="archive_unrelated"}', values: 1x70}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="LetoBackupIsOld", alertstate="firing"}', eval_time: 65m, exp_samples: []}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", alertname=~".*(Backup|Archive).*"})
        eval_time: 72m
        exp_samples:
          - {labels: '{alertname="LetoBackupIsOld", job="leto-a"}', value: 1}
          - {labels: '{alertname="LetoArchiveFails", job="leto-b"}', value: 1}
          - {labels: '{alertname="LetoArchiveHasOtherCluster", job="leto-b"}', value: 1}

  - name: One node waits for its repair, which ends after five minutes
    interval: 10s
    input_series:
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="repair_waits", severity="not_serving"}', values: 1x30 stale}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="repaired", severity="warning"}', values: _x31 1x30}
    promql_expr_test:
      - {expr: 'ALERTS{alertname=~".*Repair.*", alertstate="firing"}', eval_time: 30s, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertname=~".*Repair.*", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="LetoRepairWaits"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertname=~".*Repair.*", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="LetoNodeWasRepaired"}', value: 1}]

  - name: All is well, in two clusters
    interval: 10s
    input_series:
      - {series: 'up{job="leto-a", instance="a1"}', values: 1x120}
      - {series: 'up{job="leto-b", instance="b1"}', values: 1x120}
      - {series: 'leto_leader{job="leto-a", instance="a1"}', values: 1x120}
      - {series: 'leto_leader{job="leto-b", instance="b1"}', values: 1x120}
      - {series: 'leto_ready{job="leto-a", instance="a1"}', values: 1x120}
      - {series: 'leto_spare_voters{job="leto-a", instance="a1"}', values: 1x120}
      - {series: 'leto_clock_off_seconds{job="leto-a", instance="a1"}', values: 0.2x120}
      - {series: 'leto_certificate_ends_timestamp_seconds{job="leto-a", instance="a1"}', values: 2000000x120}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 20m, exp_samples: []}

  - name: One cluster has no leader, the other one does not hide it
    interval: 10s
    input_series:
      - {series: 'up{job="leto-a", instance="a1"}', values: 1x60}
      - {series: 'up{job="leto-b", instance="b1"}', values: 1x60}
      - {series: 'leto_leader{job="leto-a", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto-b", instance="b1"}', values: 0x60}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="LetoHasNoLeader", job="leto-b"}', value: 1}]

  - name: One shard is lost, and another one has no spare voter
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_spare_voters{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_spare_voters{job="leto", instance="b1"}', values: 0x60}
      - {series: 'leto_shard_own{job="leto", instance="a1", slots="0-99"}', values: 1x60}
      - {series: 'leto_shard_own{job="leto", instance="b1", slots="100-199"}', values: 1x60}
      - {series: 'leto_shard_up{job="leto", instance="a1", slots="0-99"}', values: 1x60}
      - {series: 'leto_shard_up{job="leto", instance="a1", slots="200-16383"}', values: 0x60}
    promql_expr_test:
      - expr: count by (alertname, slots) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="LetoShardIsDown", slots="200-16383"}', value: 1}
          - {labels: '{alertname="LetoShardSurvivesNoLoss", slots="100-199"}', value: 1}

  - name: A lost leader is reported after ten seconds
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x3 0x60}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 40s, exp_samples: []}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 50s, exp_samples: [{labels: '{}', value: 1}]}

  - name: An upgrade restarts each node, and each leader hands over
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_term{job="leto", instance="a1"}', values: 1+1x10 11x60}
      - {series: 'process_start_time_seconds{job="leto", instance="a2"}', values: 1x5 50x60}
    promql_expr_test: [{expr: 'ALERTS', eval_time: 5m, exp_samples: []}]

  - name: A node that ends again and again
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x60}
      - {series: 'process_start_time_seconds{job="leto", instance="a2"}', values: 1+10x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="LetoStartsAgainAndAgain"}', value: 1}]

  - name: Each health problem fires one alert
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x60}
      - {series: 'leto_health_condition{job="leto", instance="a2", condition="disk_hangs", severity="not_serving"}', values: 1x60}
      - {series: 'leto_health_condition{job="leto", instance="a3", condition="disk_full", severity="problem"}', values: 1x60}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="member_unresponsive", severity="problem", subject="a2"}', values: 1x60}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="member_unresponsive", severity="problem", subject="a4"}', values: 1x60}
      - {series: 'leto_member_linked{job="leto", instance="a1", member="a4"}', values: 0x60}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="any_other", severity="problem"}', values: 1x60}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="has_no_join", severity="warning"}', values: 1x60}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="LetoDiskHangs"}', value: 1}
          - {labels: '{alertname="LetoDiskIsFull"}', value: 1}
          - {labels: '{alertname="LetoMemberStoresNothing"}', value: 1}
          - {labels: '{alertname="LetoNodeIsAway"}', value: 1}
          - {labels: '{alertname="LetoNodeHasProblem"}', value: 1}

  - name: All nodes are dead
    interval: 10s
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x6 0x60}
      - {series: 'up{job="leto", instance="a2"}', values: 1x6 0x60}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x6 stale}
      - {series: 'leto_leader{job="leto", instance="a2"}', values: 0x6 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="LetoHasNoLeader"}', value: 1}
          - {labels: '{alertname="LetoNodeIsDown"}', value: 2}

  - name: Nobody looks
    interval: 10s
    input_series: [{series: 'up{job="node"}', values: 1x60}]
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="LetoIsNotWatched"}', value: 1}]

  - name: What comes near is told in time
    interval: 1m
    input_series:
      - {series: 'up{job="leto", instance="a1"}', values: 1x120}
      - {series: 'leto_leader{job="leto", instance="a1"}', values: 1x120}
      - {series: 'leto_ready{job="leto", instance="a1"}', values: 0x120}
      - {series: 'leto_member_linked{job="leto", instance="a1", member="a2"}', values: 0x120}
      - {series: 'leto_member_behind_entries{job="leto", instance="a1", member="a3"}', values: 20000x120}
      - {series: 'leto_spare_voters{job="leto", instance="a1"}', values: 0x120}
      - {series: 'leto_disk_full_in_seconds{job="leto", instance="a1"}', values: 18000x120}
      - {series: 'leto_certificate_ends_timestamp_seconds{job="leto", instance="a1"}', values: 867600x120}
      - {series: 'leto_clock_off_seconds{job="leto", instance="a1"}', values: -3x120}
      - {series: 'leto_term{job="leto", instance="a1"}', values: 1+1x120}
      - {series: 'leto_nodes_that_differ{job="leto", instance="a1"}', values: 1x120}
      - {series: 'leto_two_clusters{job="leto", instance="a1"}', values: 1x120}
      - {series: 'leto_data_bytes{job="leto", instance="a1"}', values: 100x120}
      - {series: 'leto_data_max_bytes{job="leto", instance="a1"}', values: 100x120}
      - {series: 'leto_health_condition{job="leto", instance="a1", condition="memory_full", severity="problem"}', values: 1x120}
      - {series: 'leto_memory_max_bytes{job="leto", instance="a1"}', values: 1000x120}
      - {series: 'process_resident_memory_bytes{job="leto", instance="a1"}', values: 950x120}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 32m
        exp_samples:
          - {labels: '{alertname="LetoNodeIsAway"}', value: 1}
          - {labels: '{alertname="LetoSurvivesNoLoss"}', value: 1}
          - {labels: '{alertname="LetoNodeCannotServe"}', value: 1}
          - {labels: '{alertname="LetoMemberIsBehind"}', value: 1}
          - {labels: '{alertname="LetoDiskFillsUp"}', value: 1}
          - {labels: '{alertname="LetoMemoryIsFull"}', value: 1}
          - {labels: '{alertname="LetoMemoryRunsOut"}', value: 1}
          - {labels: '{alertname="LetoCertificateEnds"}', value: 1}
          - {labels: '{alertname="LetoClockIsOff"}', value: 1}
          - {labels: '{alertname="LetoElectsAgainAndAgain"}', value: 1}
          - {labels: '{alertname="LetoNodesDiffer"}', value: 1}
          - {labels: '{alertname="LetoTwoClusters"}', value: 1}
    alert_rule_test:
      - eval_time: 32m
        alertname: LetoDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: leto, instance: a1}
            exp_annotations:
              summary: "The disk of a1 will be full in 5h 0m 0s."
              remedy: "Delete keys or other files, or enlarge the disk. `INFO memory` shows the size of the data."
