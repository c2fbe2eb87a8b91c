# Prometheus alert rules. The first group has the names and thresholds of etcd's own rules and also works with etcd; the others
# need rusd. The members' scrape job must have "etcd" in its name, and its targets the label "instance", which Prometheus adds.
# docs/monitoring.md, "Alerts", has the remedy for each. `make check ONLY=alerts` tests them against real clusters.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        # Unreachable from Prometheus or from a peer.
        expr: |
          sum without (instance) (up{job=~".*etcd.*"} == bool 0) > 0
          or
          count without (To) (sum without (instance) (rate(etcd_network_peer_sent_failures_total{job=~".*etcd.*"}[2m])) > 0.01)
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: etcd cluster members are down.
          description: '{{ $value }} members of {{ $labels.job }} have been down for 20 minutes.'
      - alert: etcdInsufficientMembers
        # Learners and standbys do not count. A member that is down has the role that it last reported. A leader proves a
        # quorum, although the targets may still include the members of a lost site.
        expr: |
          sum without (instance, pod) (up{job=~".*etcd.*"} unless last_over_time(etcd_server_is_learner{job=~".*etcd.*"}[1d]) == 1)
            < (count without (instance, pod) (up{job=~".*etcd.*"} unless last_over_time(etcd_server_is_learner{job=~".*etcd.*"}[1d]) == 1) + 1) / 2
          unless max without (instance, pod) (etcd_server_is_leader{job=~".*etcd.*"}) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: etcd cluster has lost quorum.
          description: 'Only {{ $value }} voters of {{ $labels.job }} are up. Writes fail.'
      - alert: etcdNoLeader
        # A standby that is cut off affects no write, and has rusdStandbyLags.
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0 unless rusd_standby_lag_seconds
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: etcd member has no leader.
          description: '{{ $labels.instance }} of {{ $labels.job }} has no leader. It can serve neither writes nor linearizable reads.'
      - alert: etcdHighNumberOfLeaderChanges
        expr: increase(max without (instance) (etcd_server_leader_changes_seen_total{job=~".*etcd.*"})[15m:1m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd cluster has frequent leader changes.
          description: '{{ $labels.job }} had {{ $value }} leader changes in 15 minutes.'
      - alert: etcdHighNumberOfFailedGRPCRequests
        # A client sends to another member what a standby refuses, so that is no failure.
        expr: |
          100 * sum without (grpc_type, grpc_code) (
              rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])
              unless (grpc_server_handled_total{grpc_code="FailedPrecondition"} and on (job, instance) last_over_time(rusd_standby_lag_seconds[5m]))
            )
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m]))
            > 1
        for: 10m
        labels:
          severity: warning
        annotations: &failed_requests
          summary: etcd cluster has a high gRPC error rate.
          description: '{{ $value }} % of {{ $labels.grpc_method }} requests to {{ $labels.instance }} of {{ $labels.job }} fail.'
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum without (grpc_type, grpc_code) (
              rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])
              unless (grpc_server_handled_total{grpc_code="FailedPrecondition"} and on (job, instance) last_over_time(rusd_standby_lag_seconds[5m]))
            )
            / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m]))
            > 5
        for: 5m
        labels:
          severity: critical
        annotations: *failed_requests
      - alert: etcdGRPCRequestsSlow
        # Only members with --metrics=extensive export this.
        expr: |
          histogram_quantile(0.99, sum without (grpc_type) (rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*", grpc_type="unary", grpc_method!="Defragment"}[5m])))
            > 0.15
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: etcd gRPC request latency is high.
          description: 'p99 latency of {{ $labels.grpc_method }} requests to {{ $labels.instance }} of {{ $labels.job }} is {{ $value }} s.'
      - alert: etcdMemberCommunicationSlow
        # A standby may be far away, so the links from and to one do not count.
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.15
            unless on (job, instance) rusd_standby_lag_seconds
            unless on (job, To) label_replace(etcd_server_id and on (job, instance) rusd_standby_lag_seconds, "To", "$1", "server_id", "(.*)")
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd peer latency is high.
          description: 'p99 round-trip time from {{ $labels.instance }} of {{ $labels.job }} to member {{ $labels.To }} is {{ $value }} s.'
      - alert: etcdHighNumberOfFailedProposals
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: etcd proposals are failing.
          description: '{{ $value }} proposals per second fail on {{ $labels.instance }} of {{ $labels.job }}.'
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations: &slow_disk
          summary: etcd disk latency is high.
          description: 'p99 disk sync latency of {{ $labels.instance }} of {{ $labels.job }} is {{ $value }} s.'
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
          summary: etcd database is near its quota.
          description: 'The database of {{ $labels.instance }} of {{ $labels.job }} uses {{ $value }} % of its quota. Writes fail at 100 %.'
      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h], 4 * 60 * 60)
            > (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd database is growing fast.
          description: 'At the current rate, the database of {{ $labels.instance }} of {{ $labels.job }} reaches its quota within 4 hours.'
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
          summary: etcd database is fragmented.
          description: 'Only {{ $value | humanizePercentage }} of the database of {{ $labels.instance }} of {{ $labels.job }} is in use.'

  - name: rusd
    rules:
      - alert: rusdAlarm
        expr: max without (instance) (etcd_debugging_server_alarms{job=~".*etcd.*"}) > 0
        labels:
          severity: critical
        annotations:
          summary: etcd cluster has an active alarm.
          description: 'Alarm {{ $labels.alarm_type }} is active for member {{ $labels.server_id }} of {{ $labels.job }}.'
      - alert: rusdDiskNearlyFull
        # Below rusd_disk_low_bytes, members reject writes.
        expr: rusd_disk_free_bytes{job=~".*etcd.*"} < 2 * rusd_disk_low_bytes{job=~".*etcd.*"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd disk is nearly full.
          description: 'Only {{ $value | humanize1024 }}B are free on the disk of {{ $labels.instance }} of {{ $labels.job }}.'
      - alert: rusdBackupTooOld
        # Twice the default of --rusd-backup-interval. Change it with the flag.
        expr: time() - max without (instance) (rusd_backup_timestamp_seconds{job=~".*etcd.*"}) > 2 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd backup is overdue.
          description: 'The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.'
      - alert: rusdBackupFails
        expr: increase(rusd_backups_total{job=~".*etcd.*", outcome="failed"}[1h]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd backups are failing.
          description: '{{ $labels.instance }} of {{ $labels.job }} failed to write a backup. Its log has the cause.'
      - alert: rusdBackupUploadFails
        expr: max without (instance) (rusd_backup_upload_failing{job=~".*etcd.*"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup is failing.
          description: '{{ $labels.job }} cannot upload to its object store. The log of the leader has the cause.'
      - alert: rusdBackupUploadTooOld
        # An idle cluster uploads once a minute. The age is absent until the first base is uploaded.
        expr: |
          min without (instance) (rusd_backup_upload_age_seconds{job=~".*etcd.*"}) > 5 * 60
          or
          (max without (instance) (rusd_backup_upload_failing{job=~".*etcd.*"})
            unless min without (instance) (rusd_backup_upload_age_seconds{job=~".*etcd.*"}))
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: etcd continuous backup is out of date.
          description: 'The writes of at least the last 15 minutes of {{ $labels.job }} cannot be restored.'
      - alert: rusdBackupVerificationFails
        # Long enough for the first retry.
        expr: max without (instance) (rusd_backup_verification_failing{job=~".*etcd.*"}) == 1
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: etcd continuous backup has failed its test restore.
          description: 'The backup of {{ $labels.job }} may not be restorable. `rusd backup verify` names the object.'
      - alert: rusdBackupVerificationTooOld
        # Twice the default of --rusd-backup-verify-interval. Change it with the flag.
        expr: min without (instance) (rusd_backup_verification_age_seconds{job=~".*etcd.*"}) > 2 * 24 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup verification is overdue.
          description: 'The last test restore of {{ $labels.job }} was {{ $value | humanizeDuration }} ago. Old backups do not expire.'
      - alert: rusdBackupNeverVerified
        expr: |
          min without (instance) (rusd_backup_upload_age_seconds{job=~".*etcd.*"})
            unless min without (instance) (rusd_backup_verification_age_seconds{job=~".*etcd.*"})
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup has never been verified.
          description: 'The backup of {{ $labels.job }} has not passed a test restore, which is due right after the first base.'
      - alert: rusdBackupBroken
        expr: max without (instance) (rusd_backup_broken{job=~".*etcd.*"}) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: etcd continuous backup cannot restore the newest changes.
          description: 'The backup of {{ $labels.job }} needs a new base, which has not arrived. The log of the leader has the cause.'
      - alert: rusdBackupVerificationBlocked
        expr: max without (instance) (rusd_backup_verification_blocked{job=~".*etcd.*"}) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup cannot be verified.
          description: 'No member of {{ $labels.job }} can finish a test restore. Their logs have the cause.'
      - alert: rusdBackupRetentionFails
        expr: max without (instance) (rusd_backup_retention_failing{job=~".*etcd.*"}) == 1
        for: 90m
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup cannot delete expired objects.
          description: 'The backup of {{ $labels.job }} keeps growing. The log of the leader has the cause.'
      - alert: rusdBackupHoldExceeded
        expr: max without (instance) (rusd_backup_hold_exceeded{job=~".*etcd.*"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: etcd continuous backup is too far behind.
          description: 'Compaction of {{ $labels.job }} no longer keeps the changes that are not uploaded, so the backup gets a gap.'
      - alert: rusdBackupGap
        # A gap right after a start is counted before the first scrape.
        expr: |
          increase(rusd_backup_gaps_total{job=~".*etcd.*"}[1h]) > 0
          or
          (rusd_backup_gaps_total{job=~".*etcd.*"} > 0 unless rusd_backup_gaps_total{job=~".*etcd.*"} offset 1h)
        labels:
          severity: warning
        annotations:
          summary: etcd continuous backup has a gap.
          description: '{{ $labels.instance }} of {{ $labels.job }} had to start again with a base, or found damage. `rusd backup list` and `verify` show what can be restored.'
      - alert: rusdWatchEventsLate
        expr: |
          histogram_quantile(0.99, rate(rusd_watch_delay_seconds_bucket{job=~".*etcd.*", watch="kept_up"}[5m])) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd watch latency is high.
          description: 'p99 watch event delay on {{ $labels.instance }} of {{ $labels.job }} is {{ $value }} s. Its log names the client.'
      - alert: rusdHistoryConflict
        expr: rusd_history_conflicts{job=~".*etcd.*"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: etcd members hold different histories.
          description: '{{ $value }} peers of {{ $labels.instance }} of {{ $labels.job }} hold another history. Clients may see different data.'
      - alert: rusdStandbyLags
        expr: rusd_standby_lag_seconds{job=~".*etcd.*"} > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd standby member is behind the voters.
          description: '{{ $labels.instance }} of {{ $labels.job }} may lack the writes of the last {{ $value | humanizeDuration }}.'
      - alert: rusdWritesStalled
        expr: rusd_writes_stalled{job=~".*etcd.*"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: etcd has a leader, but writes do not commit.
          description: 'Writes through {{ $labels.instance }} of {{ $labels.job }} are stalled. Its log has the cause.'
      - alert: rusdScrubFindsDamage
        expr: rusd_scrub_failing{job=~".*etcd.*"} > 0 or increase(rusd_scrub_rewritten_files_total{job=~".*etcd.*"}[1h]) > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd's files are damaged repeatedly, or cannot be verified.
          description: 'The log of {{ $labels.instance }} of {{ $labels.job }} names the files.'
      - alert: rusdDamaged
        expr: max without (condition) (rusd_damaged{job=~".*etcd.*"}) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: etcd member has damaged data.
          description: '{{ $labels.instance }} of {{ $labels.job }} has damaged data, or differs from the majority. Run rusd status.'
      - alert: rusdCertificateEnds
        expr: rusd_certificate_expiry_seconds{job=~".*etcd.*"} < 14 * 24 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations: &old_certificate
          summary: etcd certificate expires soon.
          description: 'The {{ $labels.side }} certificate of {{ $labels.instance }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}.'
      - alert: rusdCertificateEnds
        expr: rusd_certificate_expiry_seconds{job=~".*etcd.*"} < 2 * 24 * 60 * 60
        for: 10m
        labels:
          severity: critical
        annotations: *old_certificate
      - alert: rusdCaCertificateEnds
        expr: rusd_ca_certificate_expiry_seconds{job=~".*etcd.*"} < 14 * 24 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd CA certificate expires soon.
          description: 'A CA certificate of {{ $labels.instance }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}.'
      - alert: rusdClientCertificateEnds
        expr: rusd_client_certificate_expiry_seconds{job=~".*etcd.*"} < 14 * 24 * 60 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: etcd client certificate expires soon.
          description: 'The certificate of a client of {{ $labels.instance }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}.'
      - alert: rusdCanaryStopped
        expr: rusd_canary_stopped{job=~".*etcd.*"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The rusd canary has stopped serving.
          description: 'The canary {{ $labels.instance }} of {{ $labels.job }} found a hash mismatch or an unknown entry. etcd is not affected.'
      - alert: rusdCanaryPromoted
        expr: rusd_canary_promoted{job=~".*etcd.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The rusd canary is a voter.
          description: 'The canary {{ $labels.instance }} of {{ $labels.job }} votes but never leads. Remove it.'

  # For `rusd copy --follow`. Its scrape job must have "rusd-copy" in its name, and not "etcd".
  - name: rusd-copy
    rules:
      - alert: rusdCopyLags
        expr: rusd_copy_lag_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd mirror is behind its source.
          description: 'The target of the copier {{ $labels.instance }} may lack the writes of the last {{ $value | humanizeDuration }}.'
      - alert: rusdCopyDown
        expr: up{job=~".*rusd-copy.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: etcd mirror has no copier.
          description: 'The copier {{ $labels.instance }} is down, so its target gets no changes. Its log has the cause.'
