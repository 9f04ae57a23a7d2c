groups:
  - name: kayak
    rules:
      - alert: TargetDown
        expr: up{job=~"kayak|etcd|kube.*"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} does not answer on {{ $labels.instance }}. Run `kayak status`."
      - alert: UnitNotReady
        expr: kayak_unit_ready == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.unit }} does not work on {{ $labels.instance }}. Run `kayak node logs`."
      - alert: UnitRestarting
        expr: increase(kayak_unit_restarts_total[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.unit }} keeps restarting on {{ $labels.instance }}. Run `kayak node logs`."
      - alert: AgentReportsProblems
        expr: kayak_problems > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The agent of {{ $labels.instance }} reports problems. Run `kayak status`."
      - alert: NoReadyInstance
        expr: kayak_ready_instances == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} finds no ready {{ $labels.component }}. Run `kayak recover`."
      - alert: FrequentFailovers
        expr: increase(kayak_api_failovers_total[30m]) > 10
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} often loses API servers. Check the network and the load of controllers."
      - alert: CheckpointActive
        expr: kayak_checkpoint_active == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A checkpoint replaces {{ $labels.component }} on {{ $labels.instance }}. Run `kayak recover`."
      - alert: CertificateExpires
        expr: kayak_certificate_expiry_days < 30
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires within 30 days. Run `kayak certs`."
      - alert: BackupTooOld
        expr: time() - kayak_last_backup_timestamp_seconds > 2 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The last backup is older than two days. Run `kayak status`."
      - alert: StorageAlmostFull
        expr: kayak_storage_available_bytes / kayak_storage_capacity_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Less than 10 % of the disk for volumes is free on {{ $labels.instance }}."
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "etcd on {{ $labels.instance }} has no leader. Run `kayak recover`."
      - alert: EtcdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[30m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "etcd on {{ $labels.instance }} often sees a new leader. Run `kayak etcd status`."
      - alert: EtcdAlmostFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "etcd on {{ $labels.instance }} uses more than 80 % of its quota. Delete objects, or raise `quota-backend-bytes`."
      - alert: EtcdSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow for etcd."
      - alert: ApiErrors
        expr: sum by (instance) (rate(apiserver_request_total{code=~"5.."}[5m])) / sum by (instance) (rate(apiserver_request_total[5m])) > 0.05
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "More than 5 % of the requests to the API server on {{ $labels.instance }} fail. Run `kayak status`."
      - alert: PodsUnschedulable
        expr: scheduler_pending_pods{queue="unschedulable"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Some pods fit on no node. Run `kayak status`."
