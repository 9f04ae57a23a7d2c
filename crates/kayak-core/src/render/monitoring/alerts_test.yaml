# For `promtool test rules`: each alert fires for the node `bad`, and none for `good`.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="etcd",instance="good"}', values: 1+0x30 }
      - { series: 'up{job="etcd",instance="bad"}', values: 0+0x30 }
      - { series: 'kayak_unit_ready{instance="good"}', values: 1+0x30 }
      - { series: 'kayak_unit_ready{instance="bad"}', values: 0+0x30 }
      - { series: 'kayak_unit_restarts_total{instance="good"}', values: 9+0x30 }
      - { series: 'kayak_unit_restarts_total{instance="bad"}', values: 0+1x30 }
      - { series: 'kayak_problems{instance="good"}', values: 0+0x25 1+0x5 }
      - { series: 'kayak_problems{instance="bad"}', values: 1+0x30 }
      - { series: 'kayak_ready_instances{instance="good"}', values: 1+0x30 }
      - { series: 'kayak_ready_instances{instance="bad"}', values: 0+0x30 }
      - { series: 'kayak_api_failovers_total{instance="good"}', values: 0+0x15 3+0x15 }
      - { series: 'kayak_api_failovers_total{instance="bad"}', values: 0+1x30 }
      - { series: 'kayak_checkpoint_active{instance="good"}', values: 0+0x28 1+0x2 }
      - { series: 'kayak_checkpoint_active{instance="bad"}', values: 1+0x30 }
      - { series: 'kayak_certificate_expiry_days{instance="good"}', values: 31+0x30 }
      - { series: 'kayak_certificate_expiry_days{instance="bad"}', values: 29+0x30 }
      - { series: 'kayak_last_backup_timestamp_seconds{instance="good"}', values: -86400+0x30 }
      - { series: 'kayak_last_backup_timestamp_seconds{instance="bad"}', values: -180000+0x30 }
      - { series: 'kayak_storage_available_bytes{instance="good"}', values: 11+0x30 }
      - { series: 'kayak_storage_available_bytes{instance="bad"}', values: 9+0x30 }
      - { series: 'kayak_storage_capacity_bytes{instance="good"}', values: 100+0x30 }
      - { series: 'kayak_storage_capacity_bytes{instance="bad"}', values: 100+0x30 }
      - { series: 'etcd_server_has_leader{instance="good"}', values: 1+0x30 }
      - { series: 'etcd_server_has_leader{instance="bad"}', values: 0+0x30 }
      - { series: 'etcd_server_leader_changes_seen_total{instance="good"}', values: 9+0x30 }
      - { series: 'etcd_server_leader_changes_seen_total{instance="bad"}', values: 0+1x30 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{instance="good"}', values: 79+0x30 }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{instance="bad"}', values: 81+0x30 }
      - { series: 'etcd_server_quota_backend_bytes{instance="good"}', values: 100+0x30 }
      - { series: 'etcd_server_quota_backend_bytes{instance="bad"}', values: 100+0x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.1",instance="good"}', values: 0+10x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.1",instance="bad"}', values: 0+5x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="1",instance="good"}', values: 0+10x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="1",instance="bad"}', values: 0+10x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf",instance="good"}', values: 0+10x30 }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf",instance="bad"}', values: 0+10x30 }
      - { series: 'apiserver_request_total{code="200",instance="good"}', values: 0+100x30 }
      - { series: 'apiserver_request_total{code="200",instance="bad"}', values: 0+100x30 }
      - { series: 'apiserver_request_total{code="503",instance="good"}', values: 0+1x30 }
      - { series: 'apiserver_request_total{code="503",instance="bad"}', values: 0+10x30 }
      - { series: 'scheduler_pending_pods{queue="unschedulable",instance="good"}', values: 0+0x30 }
      - { series: 'scheduler_pending_pods{queue="unschedulable",instance="bad"}', values: 2+0x30 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="TargetDown",instance="bad"}', value: 1 }
          - { labels: '{alertname="UnitNotReady",instance="bad"}', value: 1 }
          - { labels: '{alertname="UnitRestarting",instance="bad"}', value: 1 }
          - { labels: '{alertname="AgentReportsProblems",instance="bad"}', value: 1 }
          - { labels: '{alertname="NoReadyInstance",instance="bad"}', value: 1 }
          - { labels: '{alertname="FrequentFailovers",instance="bad"}', value: 1 }
          - { labels: '{alertname="CheckpointActive",instance="bad"}', value: 1 }
          - { labels: '{alertname="CertificateExpires",instance="bad"}', value: 1 }
          - { labels: '{alertname="BackupTooOld",instance="bad"}', value: 1 }
          - { labels: '{alertname="StorageAlmostFull",instance="bad"}', value: 1 }
          - { labels: '{alertname="EtcdNoLeader",instance="bad"}', value: 1 }
          - { labels: '{alertname="EtcdLeaderChanges",instance="bad"}', value: 1 }
          - { labels: '{alertname="EtcdAlmostFull",instance="bad"}', value: 1 }
          - { labels: '{alertname="EtcdSlowDisk",instance="bad"}', value: 1 }
          - { labels: '{alertname="ApiErrors",instance="bad"}', value: 1 }
          - { labels: '{alertname="PodsUnschedulable",instance="bad"}', value: 1 }
