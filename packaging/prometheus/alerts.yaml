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
            (0 * (detcd_member_state{job=~".*(etcd|detcd).*",state=~"starting|recovering|disk-full"} == 1) or on (job, instance) up{job=~".*(etcd|detcd).*"})
            unless on (job, instance) last_over_time(etcd_server_is_learner{job=~".*(etcd|detcd).*"}[1d]) == 1
          ) <= count by (job) (
            up{job=~".*(etcd|detcd).*"}
            unless on (job, instance) last_over_time(etcd_server_is_learner{job=~".*(etcd|detcd).*"}[1d]) == 1
          ) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are up and can be relied on, which is no majority."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdMembersDown
        expr: |
          up{job=~".*(etcd|detcd).*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfLeaderChanges
        expr: |
          increase((max without (instance, pod) (etcd_server_leader_changes_seen_total{job=~".*(etcd|detcd).*"}) or 0 * absent(etcd_server_leader_changes_seen_total{job=~".*(etcd|detcd).*"}))[15m:1m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} changes of leader in 15 minutes."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest 1% of the syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdVeryHighFsyncDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The slowest 1% of the syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighCommitDurations
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|detcd).*"}[15m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest 1% of the checkpoints of {{ $labels.instance }} take {{ $value | humanizeDuration }} to commit."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdMemberCommunicationSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|detcd).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest 1% of the round trips from {{ $labels.instance }} to {{ $labels.To }} take {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfFailedProposals
        expr: |
          rate(etcd_server_proposals_failed_total{job=~".*(etcd|detcd).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} writes a second fail on {{ $labels.instance }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdDatabaseQuotaLowSpace
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|detcd).*"} / etcd_server_quota_backend_bytes{job=~".*(etcd|detcd).*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the quota of {{ $labels.instance }} is used."
          runbook: docs/runbooks/space-exceeded.md
      - alert: etcdDatabaseQuotaExceeded
        expr: |
          sum by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*(etcd|detcd).*",alarm_type="NOSPACE"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The quota is exceeded, so writes are refused."
          runbook: docs/runbooks/space-exceeded.md
      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|detcd).*"}[4h], 4 * 3600) > etcd_server_quota_backend_bytes{job=~".*(etcd|detcd).*"}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At this rate the quota of {{ $labels.instance }} is full within four hours."
          runbook: docs/runbooks/space-exceeded.md
      # Requires --metrics=extensive. Lock and Campaign are excluded because they block by design.
      - alert: etcdGRPCRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, grpc_method, le) (rate(grpc_server_handling_seconds_bucket{job=~".*(etcd|detcd).*",grpc_method!~"Defragment|Lock|Campaign",grpc_type="unary"}[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest 1% of {{ $labels.grpc_method }} on {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/no-leader.md
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|detcd).*",grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*(etcd|detcd).*"}[5m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }}% of {{ $labels.grpc_method }} on {{ $labels.instance }} fail."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdMemberNotServing
        expr: |
          detcd_member_state{job=~".*(etcd|detcd).*",state=~"starting|joining|recovering|verifying|catching-up"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still {{ $labels.state }}, so it serves no clients. Keep its data directory."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdLostLogEntries
        expr: |
          increase(detcd_raft_violations_total{job=~".*(etcd|detcd).*"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has proof that a member has lost entries of its log. Its log names that member."
          runbook: docs/runbooks/corruption.md
      - alert: detcdQuarantined
        expr: |
          detcd_quarantined{job=~".*(etcd|detcd).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The data of {{ $labels.instance }} is corrupt, so it serves none."
          runbook: docs/runbooks/corruption.md
      - alert: detcdDamagedFiles
        expr: |
          detcd_damaged_runs{job=~".*(etcd|detcd).*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} corrupt files of {{ $labels.instance }} are not repaired."
          runbook: docs/runbooks/corruption.md
      # The histograms count only completed fsyncs, so they show nothing while one hangs.
      - alert: detcdDiskStalled
        expr: |
          detcd_disk_stall_seconds{job=~".*(etcd|detcd).*"} >= 10
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has not finished an operation for {{ $value }} s."
          runbook: docs/runbooks/no-leader.md
      - alert: detcdDiskFull
        expr: |
          detcd_disk_full{job=~".*(etcd|detcd).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          runbook: docs/runbooks/space-exceeded.md
      - alert: detcdDataSetAside
        expr: |
          detcd_set_aside_bytes{job=~".*(etcd|detcd).*"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has set old data aside. If other members were damaged or restored too, it may hold writes that the cluster lacks."
          runbook: docs/operations/set-aside.md
      - alert: detcdMemberOfAnotherCluster
        expr: |
          detcd_foreign_members{job=~".*(etcd|detcd).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A member that {{ $labels.instance }} expects belongs to another cluster. If a backup was restored on only some members, the others serve an empty cluster: stop all, and restore it on each."
          runbook: docs/runbooks/disaster.md
      - alert: detcdDroppedLogLines
        expr: |
          increase(detcd_log_lost_lines_total{job=~".*(etcd|detcd).*"}[5m]) + increase(detcd_audit_lost_lines_total{job=~".*(etcd|detcd).*"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The log or the audit log of {{ $labels.instance }} loses lines: its disk is full, or its reader is too slow."
          runbook: docs/reference/logs.md
      - alert: detcdCertificateEnds
        expr: |
          min by (job, instance, file) (detcd_certificate_end_timestamp_seconds{job=~".*(etcd|detcd).*"}) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} in --{{ $labels.file }} ends in {{ $value | humanizeDuration }}."
          runbook: docs/reference/tls.md
      - alert: detcdTLSReloadFailed
        expr: |
          detcd_tls_reload_failed{job=~".*(etcd|detcd).*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't reload --{{ $labels.file }} and still uses its previous contents. See its log, and correct the file before a restart."
          runbook: docs/reference/tls.md
      - alert: etcdHighNumberOfOpenFiles
        expr: |
          process_open_fds{job=~".*(etcd|detcd).*"} / process_max_fds{job=~".*(etcd|detcd).*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the descriptors of {{ $labels.instance }} are open."
          runbook: docs/reference/limits.md
      - alert: detcdKeysAreOutgrowingMemory
        expr: |
          detcd_key_memory_bytes{job=~".*(etcd|detcd).*"} / detcd_key_memory_quota_bytes{job=~".*(etcd|detcd).*"} > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The keys of {{ $labels.instance }} take {{ $value | humanizePercentage }} of their memory. Writes are refused at 100 %."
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
          summary: "The archive of {{ $labels.instance }} may lack the writes of the last {{ $value | humanizeDuration }}."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveHasNoBase
        expr: |
          detcd_archive_base_timestamp_seconds{job=~".+"} == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.instance }} has no usable base, so new writes may not be restorable."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveBaseFailed
        expr: |
          detcd_archive_base_failed{job=~".+"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} can't take a new base, so its archive grows and restores get slower."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveCleanupFailed
        expr: |
          detcd_archive_cleanup_failed{job=~".+"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} can't merge or delete files, so its archive grows."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveHasLostFiles
        expr: |
          detcd_archive_defects{job=~".+"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Files of the archive of {{ $labels.instance }} are missing or damaged, so some revisions may not be restorable."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveVerificationFailed
        expr: |
          detcd_archive_verification_failed{job=~".+"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A trial restore from the archive of {{ $labels.instance }} has failed."
          runbook: docs/runbooks/archive.md
      - alert: detcdArchiveIsNotVerified
        expr: |
          time() - detcd_archive_verified_timestamp_seconds{job=~".+"} > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "No trial restore of {{ $labels.instance }} has succeeded for a day, or since it started."
          runbook: docs/runbooks/archive.md
