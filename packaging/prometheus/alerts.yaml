# Alerts for detcd and etcd. Alerts shared with etcd keep their names and use etcd's documented
# thresholds or stricter ones. Prometheus must scrape the members under a job whose name contains
# `etcd`. Each alert links to its runbook in docs/runbooks/.
groups:
  - name: detcd
    rules:
      - alert: etcdNoLeader
        expr: |
          etcd_server_has_leader{job=~".*(etcd|detcd).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader, so writes fail."
          runbook: docs/runbooks/no-leader.md
      # A voter that is up but cannot contribute to a quorum counts as 0. Learners are excluded from
      # both sides, and a learner that goes down is remembered for a day.
      - alert: etcdInsufficientMembers
        expr: |
          sum by (job) (
            (0 * (detcd_member_state{job=~".*(etcd|detcd).*",state=~"starting|disk-full"} == 1) or on (job, instance) up{job=~".*(etcd|detcd).*"})
            unless on (job, instance) last_over_time(etcd_server_is_learner{job=~".*(etcd|detcd).*"}[1d]) == 1
          ) <= count by (job) (
            up{job=~".*(etcd|detcd).*"}
            unless on (job, instance) last_over_time(etcd_server_is_learner{job=~".*(etcd|detcd).*"}[1d]) == 1
          ) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has only {{ $value }} healthy voters, which is not a quorum."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdMembersDown
        expr: |
          up{job=~".*(etcd|detcd).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfLeaderChanges
        expr: |
          increase((max without (instance, pod) (etcd_server_leader_changes_seen_total{job=~".*(etcd|detcd).*"}) or 0 * absent(etcd_server_leader_changes_seen_total{job=~".*(etcd|detcd).*"}))[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} leader changes in the last 15 minutes."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdVeryHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighCommitDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[15m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 checkpoint commit latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdMemberCommunicationSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 round-trip time from {{ $labels.instance }} to {{ $labels.To }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfFailedProposals
        expr: |
          rate(etcd_server_proposals_failed_total{job=~".*(etcd|detcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} writes per second are failing on {{ $labels.instance }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdDatabaseQuotaLowSpace
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|detcd).*"} / etcd_server_quota_backend_bytes{job=~".*(etcd|detcd).*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its storage quota."
          runbook: docs/runbooks/space-exceeded.md
      - alert: etcdDatabaseQuotaExceeded
        expr: |
          sum by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*(etcd|detcd).*",alarm_type="NOSPACE"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The quota is exceeded, so writes are rejected."
          runbook: docs/runbooks/space-exceeded.md
      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|detcd).*"}[4h], 4 * 3600) > etcd_server_quota_backend_bytes{job=~".*(etcd|detcd).*"}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At the current growth rate, {{ $labels.instance }} will exceed its quota within four hours."
          runbook: docs/runbooks/space-exceeded.md
      # Requires --metrics=extensive. Lock and Campaign are excluded because they block by design.
      - alert: etcdGRPCRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, grpc_method, le) (rate(grpc_server_handling_seconds_bucket{job=~".*(etcd|detcd).*",grpc_method!~"Defragment|Lock|Campaign",grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency of {{ $labels.grpc_method }} requests on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|detcd).*",grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|detcd).*"}[5m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }}% of {{ $labels.grpc_method }} requests on {{ $labels.instance }} are failing."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdMemberNotServing
        expr: |
          detcd_member_state{job=~".*(etcd|detcd).*",state=~"starting|joining|recovering|verifying|catching-up"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still {{ $labels.state }} and is not serving clients. Keep its data directory."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdLostLogEntries
        expr: |
          increase(detcd_raft_violations_total{job=~".*(etcd|detcd).*"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} detected that a member lost Raft log entries. Its log identifies that member."
          runbook: docs/runbooks/corruption.md
      - alert: detcdQuarantined
        expr: |
          detcd_quarantined{job=~".*(etcd|detcd).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is quarantined and not serving clients because its data is corrupt."
          runbook: docs/runbooks/corruption.md
      - alert: detcdCorruptDataFiles
        expr: |
          detcd_corrupt_data_files{job=~".*(etcd|detcd).*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt files that have not been repaired."
          runbook: docs/runbooks/corruption.md
      # The histograms count only completed fsyncs, so they show nothing while one hangs.
      - alert: detcdDiskStalled
        expr: |
          detcd_disk_stall_seconds{job=~".*(etcd|detcd).*"} >= 10
        labels: {severity: critical}
        annotations:
          summary: "A disk operation on {{ $labels.instance }} has been stalled for {{ $value }} s."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdDiskFull
        expr: |
          detcd_disk_full{job=~".*(etcd|detcd).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk on {{ $labels.instance }} is full."
          runbook: docs/runbooks/space-exceeded.md
      - alert: detcdDataSetAside
        expr: |
          detcd_set_aside_bytes{job=~".*(etcd|detcd).*"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has set aside old data. If other members were also damaged or restored, that data may contain writes missing from the cluster."
          runbook: docs/operations/set-aside.md
      - alert: detcdClusterIDMismatch
        expr: |
          detcd_foreign_members{job=~".*(etcd|detcd).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A configured peer of {{ $labels.instance }} belongs to another cluster. If a backup was restored on only some members, the others are serving an empty cluster: stop all members and restore the backup on each."
          runbook: docs/runbooks/disaster.md
      - alert: detcdDroppedLogLines
        expr: |
          increase(detcd_log_lost_lines_total{job=~".*(etcd|detcd).*"}[5m]) + increase(detcd_audit_lost_lines_total{job=~".*(etcd|detcd).*"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log or audit log lines because the disk is full or the log consumer is too slow."
          runbook: docs/reference/logs.md
      - alert: detcdCertificateExpiring
        expr: |
          min by (job, instance, file) (detcd_certificate_expiry_timestamp_seconds{job=~".*(etcd|detcd).*"}) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The --{{ $labels.file }} certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/reference/tls.md
      - alert: detcdTLSReloadFailed
        expr: |
          detcd_tls_reload_failed{job=~".*(etcd|detcd).*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reload --{{ $labels.file }}. It still uses the previous contents, except that an unusable client CRL makes it reject new clients. Check its log, and fix the file before restarting."
          runbook: docs/reference/tls.md
      - alert: etcdHighNumberOfOpenFiles
        expr: |
          process_open_fds{job=~".*(etcd|detcd).*"} / process_max_fds{job=~".*(etcd|detcd).*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors."
          runbook: docs/reference/limits.md
      - alert: detcdKeyMemoryHigh
        expr: |
          detcd_key_memory_bytes{job=~".*(etcd|detcd).*"} / detcd_key_memory_quota_bytes{job=~".*(etcd|detcd).*"} > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Keys on {{ $labels.instance }} are using {{ $value | humanizePercentage }} of their memory quota. Writes are rejected at 100%."
          runbook: docs/reference/limits.md
      # The job of `detcdctl archive run` must begin with `archiver`. It must not contain
      # `etcd`, or the alerts above would treat the archiver as a member.
      - alert: detcdArchiverDown
        expr: |
          up{job=~"archiver.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The archiver {{ $labels.instance }} is down, so new writes are not backed up."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveIsBehind
        expr: |
          detcd_archive_age_seconds{job=~".+"} > 30
          unless detcd_archive_age_seconds{job=~".+"} <= 30 + detcd_archive_flush_interval_seconds{job=~".+"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The archiver {{ $labels.instance }} may be missing writes from the last {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveHasNoBase
        expr: |
          detcd_archive_base_timestamp_seconds{job=~".+"} == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The archiver {{ $labels.instance }} has no usable base snapshot, so new writes may not be restorable."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveBaseFailed
        expr: |
          detcd_archive_base_failed{job=~".+"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} cannot take a new base snapshot, so the archive will grow and restores will slow down."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveCleanupFailed
        expr: |
          detcd_archive_cleanup_failed{job=~".+"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} cannot merge or delete files, so the archive will keep growing."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveHasLostFiles
        expr: |
          detcd_archive_defects{job=~".+"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} found missing or corrupt files, so some revisions may not be restorable."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveVerificationFailed
        expr: |
          detcd_archive_verification_failed{job=~".+"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A test restore by the archiver {{ $labels.instance }} failed."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveIsNotVerified
        expr: |
          time() - detcd_archive_verified_timestamp_seconds{job=~".+"} > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} has had no successful test restore in the last day, or since startup."
          runbook: docs/runbooks/archive.md
