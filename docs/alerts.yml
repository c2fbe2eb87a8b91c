# Alert rules for Prometheus. The first group has the names and thresholds of etcd's own rules, and works with an etcd, too; the second needs
# rusd. The job that scrapes the members must have "etcd" in its name, and its targets must have the label "instance" (Prometheus adds it).
# What each alert means and what to do: docs/monitoring.md, "Alerts". `make alerts` tries them on real clusters.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        # Either Prometheus or another member can't reach them.
        expr: |
          sum without (instance) (up{job=~".*etcd.*"} == bool 0) > 0
          or
          count without (To) (sum without (instance) (rate(etcd_network_peer_sent_failures_total{job=~".*etcd.*"}[2m])) > 0.01)
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: Members of an etcd cluster are down.
          description: '{{ $value }} members of {{ $labels.job }} have been down for 20 minutes.'
      - alert: etcdInsufficientMembers
        expr: |
          sum without (instance) (up{job=~".*etcd.*"} == bool 1)
            < (count without (instance) (up{job=~".*etcd.*"}) + 1) / 2
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: An etcd cluster has lost quorum.
          description: 'Only {{ $value }} members of {{ $labels.job }} are left. Nothing can be written.'
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A member of an etcd cluster has no leader.
          description: '{{ $labels.instance }} of {{ $labels.job }} has no leader. It can neither write nor read reliably.'
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase(max without (instance) (etcd_server_leader_changes_seen_total{job=~".*etcd.*"})[15m:1m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader of an etcd cluster changes often.
          description: '{{ $labels.job }} has changed its leader {{ $value }} times within 15 minutes.'
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m]))
            > 1
        for: 10m
        labels:
          severity: warning
        annotations: &failed_requests
          summary: Requests to an etcd cluster fail.
          description: '{{ $value }} % of the {{ $labels.grpc_method }} calls to {{ $labels.instance }} of {{ $labels.job }} fail.'
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m]))
            > 5
        for: 5m
        labels:
          severity: critical
        annotations: *failed_requests
      - alert: etcdGRPCRequestsSlow
        # Only members with --metrics=extensive export this metric.
        expr: |
          histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*", grpc_type="unary", grpc_method!="Defragment"}[5m])))
            > 0.15
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Requests to an etcd cluster are slow.
          description: 'One of a hundred {{ $labels.grpc_method }} calls to {{ $labels.instance }} of {{ $labels.job }} takes {{ $value }} s or more.'
      - alert: etcdMemberCommunicationSlow
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Peer round-trip time in an etcd cluster is high.
          description: '{{ $labels.instance }} of {{ $labels.job }} waits {{ $value }} s for responses from member {{ $labels.To }}.'
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Writes to an etcd cluster fail.
          description: '{{ $value }} writes a second fail on {{ $labels.instance }} of {{ $labels.job }}.'
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations: &slow_disk
          summary: The disk of an etcd member is slow.
          description: '{{ $labels.instance }} of {{ $labels.job }} waits {{ $value }} s for its disk.'
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 1
        for: 10m
        labels:
          severity: critical
        annotations: *slow_disk
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations: *slow_disk
      - alert: etcdDatabaseQuotaLowSpace
        expr: |
          100 * last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[5m])
            / last_over_time(etcd_server_quota_backend_bytes{job=~".*etcd.*"}[5m])
            > 95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The database of an etcd member reaches its quota.
          description: 'The database of {{ $labels.instance }} of {{ $labels.job }} takes {{ $value }} % of the quota. Beyond it nothing can be written.'
      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h], 4 * 60 * 60)
            > (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The database of an etcd member grows fast.
          description: 'If the database of {{ $labels.instance }} of {{ $labels.job }} goes on growing like this, it reaches its quota within 4 hours.'
      - alert: etcdDatabaseHighFragmentationRatio
        expr: |
          last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}[5m])
            / last_over_time(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[5m])
            < 0.5
          and etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} > 100 * 1024 * 1024
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Much of the database of an etcd member is empty.
          description: 'Only {{ $value | humanizePercentage }} of the database of {{ $labels.instance }} of {{ $labels.job }} is in use.'

  - name: rusd
    rules:
      - alert: rusdAlarm
        expr: max without (instance) (etcd_debugging_server_alarms{job=~".*etcd.*"}) > 0
        labels:
          severity: critical
        annotations:
          summary: An etcd cluster has raised an alarm.
          description: 'The alarm {{ $labels.alarm_type }} is on for member {{ $labels.server_id }} of {{ $labels.job }}.'
      - alert: rusdDiskNearlyFull
        # Below rusd_disk_low_bytes members refuse writes.
        expr: rusd_disk_free_bytes{job=~".*etcd.*"} < 2 * rusd_disk_low_bytes{job=~".*etcd.*"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of an etcd member is nearly full.
          description: 'Only {{ $value | humanize1024 }}B are free on the disk of {{ $labels.instance }} of {{ $labels.job }}.'
      - alert: rusdBackupTooOld
        # Twice the default of --rusd-backup-interval. Change it with the flag.
        expr: time() - max without (instance) (rusd_backup_timestamp_seconds{job=~".*etcd.*"}) > 2 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: There is no new backup of an etcd cluster.
          description: 'The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.'
      - alert: rusdBackupFails
        expr: increase(rusd_backups_total{job=~".*etcd.*", outcome="failed"}[1h]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Backups of an etcd cluster fail.
          description: '{{ $labels.instance }} of {{ $labels.job }} has failed to write a backup. Its log says why.'
      - alert: rusdWatchEventsLate
        expr: |
          histogram_quantile(0.99, rate(rusd_watch_delay_seconds_bucket{job=~".*etcd.*", watch="kept_up"}[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Watchers of an etcd cluster receive events late.
          description: 'One of a hundred watch events of {{ $labels.instance }} of {{ $labels.job }} comes {{ $value }} s late. Its log names the client.'
      - alert: rusdCertificateEnds
        expr: rusd_certificate_expiry_seconds{job=~".*etcd.*"} < 14 * 24 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations: &old_certificate
          summary: The certificate of an etcd member expires soon.
          description: 'The certificate that {{ $labels.instance }} of {{ $labels.job }} presents ({{ $labels.side }}) expires in {{ $value | humanizeDuration }}.'
      - alert: rusdCertificateEnds
        expr: rusd_certificate_expiry_seconds{job=~".*etcd.*"} < 2 * 24 * 60 * 60
        for: 10m
        labels:
          severity: critical
        annotations: *old_certificate
