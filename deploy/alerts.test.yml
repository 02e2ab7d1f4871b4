# Unit tests of the alert rules: promtool test rules deploy/alerts.test.yml
# Each alert fires on its fault, alone, and where it has a delay not before; and none fires on a cluster that is well.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a cluster that is well
    interval: 1m
    input_series:
      - {series: 'up{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
      - {series: 'ringwise_ready{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
      - {series: 'ringwise_node_info{job="ringwise",instance="n1:8379",cluster="c",node="n1"}', values: '1+0x600'}
      - {series: 'ringwise_node_info{job="ringwise",instance="n2:8379",cluster="c",node="n2"}', values: '1+0x600'}
      - {series: 'ringwise_topology_epoch{job="ringwise",instance="n1:8379"}', values: '7+0x600'}
      - {series: 'ringwise_topology_epoch{job="ringwise",instance="n2:8379"}', values: '7+0x600'}
      - {series: 'ringwise_members{job="ringwise",instance="n1:8379",state="alive"}', values: '3+0x600'}
      - {series: 'ringwise_members{job="ringwise",instance="n1:8379",state="dead"}', values: '0+0x600'}
      - {series: 'ringwise_members_reachable{job="ringwise",instance="n1:8379"}', values: '3+0x600'}
      - {series: 'ringwise_commands_total{job="ringwise",instance="n1:8379",family="string"}', values: '0+60000x600'}
      - {series: 'ringwise_errors_total{job="ringwise",instance="n1:8379",code="NOQUORUM"}', values: '0+60x600'}
      - {series: 'ringwise_errors_total{job="ringwise",instance="n1:8379",code="WRONGTYPE"}', values: '0+6000x600'}
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="0.01"}', values: '0+6000x600'}
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="1.0"}', values: '0+6000x600'}
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="+Inf"}', values: '0+6000x600'}
      - {series: 'ringwise_disk_free_bytes{job="ringwise",instance="n1:8379"}', values: '50e9+0x600'}
      - {series: 'ringwise_disk_reserve_bytes{job="ringwise",instance="n1:8379"}', values: '6e9+0x600'}
      - {series: 'ringwise_growth_refused{job="ringwise",instance="n1:8379"}', values: '0+0x600'}
      - {series: 'ringwise_disk_size_bytes{job="ringwise",instance="n1:8379"}', values: '100e9+0x600'}
      - {series: 'ringwise_connections{job="ringwise",instance="n1:8379",protocol="redis"}', values: '200+0x600'}
      - {series: 'ringwise_admission_dropped_total{job="ringwise",instance="n1:8379"}', values: '7+0x600'}
      - {series: 'ringwise_connections_max{job="ringwise",instance="n1:8379",protocol="redis"}', values: '10000+0x600'}
      - {series: 'process_start_time_seconds{job="ringwise",instance="n1:8379"}', values: '1e9+0x600'}
      - {series: 'ringwise_flush_pressure_ratio{job="ringwise",instance="n1:8379"}', values: '1.1+0x600'}
      - {series: 'ringwise_hints{job="ringwise",instance="n1:8379"}', values: '1000+0x600'}
      - {series: 'ringwise_hints_max{job="ringwise",instance="n1:8379"}', values: '1000000+0x600'}
      - {series: 'ringwise_tombstones{job="ringwise",instance="n1:8379"}', values: '200000+0x600'}
      - {series: 'ringwise_tombstones_collected_total{job="ringwise",instance="n1:8379"}', values: '0+2500x600'}
      - {series: 'ringwise_bootstrap_active{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
      - {series: 'ringwise_bootstrap_keys_received_total{job="ringwise",instance="n1:8379"}', values: '0+1000x600'}
      - {series: 'ringwise_merges_failed_total{job="ringwise",instance="n1:8379"}', values: '3+0x600'}
      - {series: 'ringwise_dot_collisions_total{job="ringwise",instance="n1:8379"}', values: '0+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5h
        exp_samples: []
  - name: RingwiseNodeDown
    interval: 1m
    input_series:
      - {series: 'up{job="ringwise",instance="n1:8379"}', values: '0+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RingwiseNodeDown"}', value: 1}
  - name: RingwiseNotReady
    interval: 1m
    input_series:
      - {series: 'ringwise_ready{job="ringwise",instance="n1:8379"}', values: '0+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RingwiseNotReady"}', value: 1}
  - name: RingwiseNoQuorum
    interval: 1m
    input_series:
      - {series: 'ringwise_ready{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
      - {series: 'ringwise_quorum{job="ringwise",instance="n1:8379"}', values: '0+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RingwiseNoQuorum"}', value: 1}
  - name: RingwiseSevereCondition
    interval: 1m
    input_series:
      - {series: 'ringwise_condition{job="ringwise",instance="n1:8379",name="log_failed",severity="severe"}', values: '1+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RingwiseSevereCondition"}', value: 1}
  - name: RingwiseCondition
    interval: 1m
    input_series:
      - {series: 'ringwise_condition{job="ringwise",instance="n1:8379",name="clock_ahead",severity="warning"}', values: '1+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseCondition"}', value: 1}
  - name: RingwiseCopyRefused
    interval: 1m
    input_series:
      - {series: 'ringwise_condition{job="ringwise",instance="n1:8379",name="cluster_forked",severity="warning"}', values: '1+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseCopyRefused"}', value: 1}
  - name: RingwiseSheddingLoad
    interval: 1m
    input_series:
      - {series: 'ringwise_admission_dropped_total{job="ringwise",instance="n1:8379"}', values: '0+600x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RingwiseSheddingLoad"}', value: 1}
  - name: RingwiseMemberUnreachable
    interval: 1m
    input_series:
      - {series: 'ringwise_members{job="ringwise",instance="n1:8379",state="alive"}', values: '2+0x600'}
      - {series: 'ringwise_members{job="ringwise",instance="n1:8379",state="dead"}', values: '1+0x600'}
      - {series: 'ringwise_members_reachable{job="ringwise",instance="n1:8379"}', values: '2+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RingwiseMemberUnreachable"}', value: 1}
  - name: RingwiseRequestsRefused
    interval: 1m
    input_series:
      - {series: 'ringwise_commands_total{job="ringwise",instance="n1:8379",family="string"}', values: '0+60000x600'}
      - {series: 'ringwise_errors_total{job="ringwise",instance="n1:8379",code="NOQUORUM"}', values: '0+900x600'}
      - {series: 'ringwise_errors_total{job="ringwise",instance="n1:8379",code="UNKNOWN"}', values: '0+900x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RingwiseRequestsRefused"}', value: 1}
  - name: RingwiseEventLoopBlocked
    interval: 1m
    input_series:
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="0.01"}', values: '0+5000x600'}
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="1.0"}', values: '0+6000x600'}
      - {series: 'ringwise_event_loop_lag_seconds_bucket{job="ringwise",instance="n1:8379",le="+Inf"}', values: '0+6000x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RingwiseEventLoopBlocked"}', value: 1}
  - name: RingwiseDiskFull
    interval: 1m
    input_series:
      - {series: 'ringwise_disk_free_bytes{job="ringwise",instance="n1:8379"}', values: '9e9+0x600'}
      - {series: 'ringwise_disk_size_bytes{job="ringwise",instance="n1:8379"}', values: '100e9+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseDiskFull"}', value: 1}
  - name: RingwiseDiskNearReserve
    interval: 1m
    input_series:
      - {series: 'ringwise_disk_free_bytes{job="ringwise",instance="n1:8379"}', values: '4e9+0x600'}
      - {series: 'ringwise_disk_size_bytes{job="ringwise",instance="n1:8379"}', values: '10e9+0x600'}
      - {series: 'ringwise_disk_reserve_bytes{job="ringwise",instance="n1:8379"}', values: '3e9+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseDiskNearReserve"}', value: 1}
  - name: RingwiseGrowthRefused
    interval: 1m
    input_series:
      - {series: 'ringwise_growth_refused{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 0m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RingwiseGrowthRefused"}', value: 1}
  - name: RingwiseConnectionsNearLimit
    interval: 1m
    input_series:
      - {series: 'ringwise_connections{job="ringwise",instance="n1:8379",protocol="redis"}', values: '9000+0x600'}
      - {series: 'ringwise_connections_max{job="ringwise",instance="n1:8379",protocol="redis"}', values: '10000+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseConnectionsNearLimit"}', value: 1}
  - name: RingwiseFlushesBehind
    interval: 1m
    input_series:
      - {series: 'ringwise_flush_pressure_ratio{job="ringwise",instance="n1:8379"}', values: '1.7+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseFlushesBehind"}', value: 1}
  - name: RingwiseHintsNearLimit
    interval: 1m
    input_series:
      - {series: 'ringwise_hints{job="ringwise",instance="n1:8379"}', values: '900000+0x600'}
      - {series: 'ringwise_hints_max{job="ringwise",instance="n1:8379"}', values: '1000000+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseHintsNearLimit"}', value: 1}
  - name: RingwiseTombstonesStuck
    interval: 1m
    input_series:
      - {series: 'ringwise_tombstones{job="ringwise",instance="n1:8379"}', values: '200000+0x600'}
      - {series: 'ringwise_tombstones_collected_total{job="ringwise",instance="n1:8379"}', values: '5+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="RingwiseTombstonesStuck"}', value: 1}
  - name: RingwiseBootstrapStalled
    interval: 1m
    input_series:
      - {series: 'ringwise_bootstrap_active{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
      - {series: 'ringwise_bootstrap_keys_received_total{job="ringwise",instance="n1:8379"}', values: '5+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="RingwiseBootstrapStalled"}', value: 1}
  - name: RingwiseBackupOld
    interval: 1m
    input_series:
      - {series: 'ringwise_node_info{job="ringwise",instance="n1:8379",cluster="c",node="n1"}', values: '1+0x1700'}
      - {series: 'ringwise_node_info{job="ringwise",instance="n2:8379",cluster="c",node="n2"}', values: '1+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n1:8379",kind="good"}', values: '0+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n2:8379",kind="good"}', values: '60+0x1700'}
      # The clock of n3 is a year ahead.
      - {series: 'ringwise_node_info{job="ringwise",instance="n3:8379",cluster="c",node="n3"}', values: '1+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n3:8379",kind="good"}', values: '31536000+0x1700'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h10m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h20m
        exp_samples:
          - {labels: '{alertname="RingwiseBackupOld"}', value: 1}
  - name: RingwiseNoBackup
    interval: 1m
    input_series:
      - {series: 'ringwise_node_info{job="ringwise",instance="n1:8379",cluster="c",node="n1"}', values: '1+0x1700'}
      - {series: 'ringwise_node_info{job="ringwise",instance="n2:8379",cluster="c",node="n2"}', values: '1+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n1:8379",kind="good"}', values: '0+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n2:8379",kind="good"}', values: '0+0x1700'}
      # The clock of n3 is a year ahead.
      - {series: 'ringwise_node_info{job="ringwise",instance="n3:8379",cluster="c",node="n3"}', values: '1+0x1700'}
      - {series: 'ringwise_backup_timestamp_seconds{job="ringwise",instance="n3:8379",kind="good"}', values: '31536000+0x1700'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25h59m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h10m
        exp_samples:
          - {labels: '{alertname="RingwiseNoBackup"}', value: 1}
  - name: RingwiseMergeFunctionFails
    interval: 1m
    input_series:
      - {series: 'ringwise_merges_failed_total{job="ringwise",instance="n1:8379"}', values: '0+1x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RingwiseMergeFunctionFails"}', value: 1}
  - name: RingwiseDotCollision
    interval: 1m
    input_series:
      - {series: 'ringwise_dot_collisions_total{job="ringwise",instance="n1:8379"}', values: '1+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RingwiseDotCollision"}', value: 1}
  - name: RingwiseTopologyDiffers
    interval: 1m
    input_series:
      - {series: 'ringwise_node_info{job="ringwise",instance="n1:8379",cluster="c",node="n1"}', values: '1+0x600'}
      - {series: 'ringwise_node_info{job="ringwise",instance="n2:8379",cluster="c",node="n2"}', values: '1+0x600'}
      - {series: 'ringwise_topology_epoch{job="ringwise",instance="n1:8379"}', values: '7+0x600'}
      - {series: 'ringwise_topology_epoch{job="ringwise",instance="n2:8379"}', values: '8+0x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RingwiseTopologyDiffers"}', value: 1}
  - name: RingwiseRestarts
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="ringwise",instance="n1:8379"}', values: '1e9+60x600'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RingwiseRestarts"}', value: 1}
