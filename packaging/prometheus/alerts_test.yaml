# Each test feeds an alert the metrics of an unhealthy member and checks that it fires at the given
# time but not at the start. The `monitoring` test runs this file with `promtool test rules`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: etcdNoLeader
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="detcd",instance="m1"}', values: '0x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdNoLeader",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="etcdNoLeader",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdInsufficientMembers
    interval: 1m
    input_series:
      - {series: 'up{job="detcd",instance="m1"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m2"}', values: '0x60'}
      - {series: 'up{job="detcd",instance="m3"}', values: '0x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdInsufficientMembers",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 3m
        expr: count(ALERTS{alertname="etcdInsufficientMembers",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdInsufficientMembers does not count on a starting voter
    interval: 1m
    input_series:
      - {series: 'up{job="detcd",instance="m1"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m2"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m3"}', values: '0x60'}
      - {series: 'detcd_member_state{job="detcd",instance="m2",state="starting"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdInsufficientMembers",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdInsufficientMembers does not count on a learner
    interval: 1m
    input_series:
      - {series: 'up{job="detcd",instance="m1"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m2"}', values: '0x60'}
      - {series: 'up{job="detcd",instance="m3"}', values: '1x60'}
      - {series: 'etcd_server_is_learner{job="detcd",instance="m3"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdInsufficientMembers",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdInsufficientMembers ignores a learner that is down
    interval: 1m
    input_series:
      - {series: 'up{job="detcd",instance="m1"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m2"}', values: '1x60'}
      - {series: 'up{job="detcd",instance="m3"}', values: '0x60'}
      - {series: 'up{job="detcd",instance="m4"}', values: '0x60'}
      - {series: 'detcd_member_state{job="detcd",instance="m2",state="starting"}', values: '0x60'}
      - {series: 'etcd_server_is_learner{job="detcd",instance="m4"}', values: '1 stale'}
    promql_expr_test:
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdInsufficientMembers",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
  - name: etcdMembersDown
    interval: 1m
    input_series:
      - {series: 'up{job="detcd",instance="m1"}', values: '0x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdMembersDown",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 5m
        expr: count(ALERTS{alertname="etcdMembersDown",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdHighNumberOfLeaderChanges
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="detcd",instance="m1"}', values: '0+1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighNumberOfLeaderChanges",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 30m
        expr: count(ALERTS{alertname="etcdHighNumberOfLeaderChanges",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdHighFsyncDurations
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="0.001"}', values: '0+0x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="8.192"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighFsyncDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdHighFsyncDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdVeryHighFsyncDurations
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="0.001"}', values: '0+0x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="8.192"}', values: '0+100x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="detcd",instance="m1",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdVeryHighFsyncDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdVeryHighFsyncDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdHighCommitDurations
    interval: 1m
    input_series:
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="detcd",instance="m1",le="0.001"}', values: '0+0x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="detcd",instance="m1",le="8.192"}', values: '0+100x60'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="detcd",instance="m1",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighCommitDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdHighCommitDurations",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdMemberCommunicationSlow
    interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="detcd",instance="m1",To="m2",le="0.001"}', values: '0+0x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="detcd",instance="m1",To="m2",le="8.192"}', values: '0+100x60'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="detcd",instance="m1",To="m2",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdMemberCommunicationSlow",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdMemberCommunicationSlow",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdHighNumberOfFailedProposals
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="detcd",instance="m1"}', values: '0+600x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighNumberOfFailedProposals",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 30m
        expr: count(ALERTS{alertname="etcdHighNumberOfFailedProposals",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdDatabaseQuotaLowSpace
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="detcd",instance="m1"}', values: '81x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="detcd",instance="m1"}', values: '100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdDatabaseQuotaLowSpace",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 10m
        expr: count(ALERTS{alertname="etcdDatabaseQuotaLowSpace",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdDatabaseQuotaExceeded
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="detcd",instance="m1",alarm_type="NOSPACE"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdDatabaseQuotaExceeded",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="etcdDatabaseQuotaExceeded",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdExcessiveDatabaseGrowth
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="detcd",instance="m1"}', values: '0+1x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="detcd",instance="m1"}', values: '200x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdExcessiveDatabaseGrowth",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 40m
        expr: count(ALERTS{alertname="etcdExcessiveDatabaseGrowth",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdGRPCRequestsSlow
    interval: 1m
    input_series:
      - {series: 'grpc_server_handling_seconds_bucket{job="detcd",instance="m1",grpc_method="Put",grpc_type="unary",le="0.001"}', values: '0+0x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="detcd",instance="m1",grpc_method="Put",grpc_type="unary",le="8.192"}', values: '0+100x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="detcd",instance="m1",grpc_method="Put",grpc_type="unary",le="+Inf"}', values: '0+100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdGRPCRequestsSlow",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 20m
        expr: count(ALERTS{alertname="etcdGRPCRequestsSlow",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: etcdHighNumberOfFailedGRPCRequests
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="detcd",instance="m1",grpc_method="Put",grpc_code="OK"}', values: '0+80x60'}
      - {series: 'grpc_server_handled_total{job="detcd",instance="m1",grpc_method="Put",grpc_code="Unavailable"}', values: '0+20x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighNumberOfFailedGRPCRequests",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 15m
        expr: count(ALERTS{alertname="etcdHighNumberOfFailedGRPCRequests",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdMemberNotServing
    interval: 1m
    input_series:
      - {series: 'detcd_member_state{job="detcd",instance="m1",state="verifying"}', values: '1x60'}
      - {series: 'detcd_member_state{job="detcd",instance="m2",state="serving"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdMemberNotServing",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 5m
        expr: count(ALERTS{alertname="detcdMemberNotServing",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdLostLogEntries
    interval: 1m
    input_series:
      - {series: 'detcd_raft_violations_total{job="detcd",instance="m1"}', values: '0x5 3x55'}
    promql_expr_test:
      - eval_time: 5m
        expr: count(ALERTS{alertname="detcdLostLogEntries",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 7m
        expr: count(ALERTS{alertname="detcdLostLogEntries",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdQuarantined
    interval: 1m
    input_series:
      - {series: 'detcd_quarantined{job="detcd",instance="m1"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdQuarantined",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdQuarantined",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdCorruptDataFiles
    interval: 1m
    input_series:
      - {series: 'detcd_corrupt_data_files{job="detcd",instance="m1"}', values: '2x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdCorruptDataFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 5m
        expr: count(ALERTS{alertname="detcdCorruptDataFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdDiskFull
    interval: 1m
    input_series:
      - {series: 'detcd_disk_full{job="detcd",instance="m1"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdDiskFull",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdDiskFull",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdDataSetAside
    interval: 1m
    input_series:
      - {series: 'detcd_set_aside_bytes{job="detcd",instance="m1"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdDataSetAside",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdDataSetAside",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdClusterIDMismatch
    interval: 1m
    input_series:
      - {series: 'detcd_foreign_members{job="detcd",instance="m1"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdClusterIDMismatch",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdClusterIDMismatch",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdDroppedLogLines
    interval: 1m
    input_series:
      - {series: 'detcd_log_lost_lines_total{job="detcd",instance="m1"}', values: '0x60'}
      - {series: 'detcd_audit_lost_lines_total{job="detcd",instance="m1"}', values: '0 0 7x58'}
    promql_expr_test:
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdDroppedLogLines",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 2m
        expr: count(ALERTS{alertname="detcdDroppedLogLines",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'detcd_certificate_expiry_timestamp_seconds{job="detcd",instance="m1",file="cert-file"}', values: '86400x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="detcdCertificateExpiring",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 10m
        expr: count(ALERTS{alertname="detcdCertificateExpiring",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdTLSReloadFailed
    interval: 1m
    input_series:
      - {series: 'detcd_tls_reload_failed{job="detcd",instance="m1",file="client-crl-file"}', values: '0 1x9 0x9'}
      # An ordinary rotation, in which the key arrives a little after the certificate.
      - {series: 'detcd_tls_reload_failed{job="detcd",instance="m1",file="cert-file"}', values: '0x4 1 1 0x13'}
    promql_expr_test:
      - eval_time: 5m
        expr: count(ALERTS{alertname="detcdTLSReloadFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 6m
        expr: count(ALERTS{alertname="detcdTLSReloadFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
      - eval_time: 12m
        expr: count(ALERTS{alertname="detcdTLSReloadFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
  - name: etcdHighNumberOfOpenFiles
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="detcd",instance="m1"}', values: '90x60'}
      - {series: 'process_max_fds{job="detcd",instance="m1"}', values: '100x60'}
    promql_expr_test:
      - eval_time: 0m
        expr: count(ALERTS{alertname="etcdHighNumberOfOpenFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 10m
        expr: count(ALERTS{alertname="etcdHighNumberOfOpenFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdKeyMemoryHigh
    interval: 1m
    input_series:
      - {series: 'detcd_key_memory_bytes{job="detcd",instance="m1"}', values: '70x10 90x10'}
      - {series: 'detcd_key_memory_quota_bytes{job="detcd",instance="m1"}', values: '100x30'}
    promql_expr_test:
      - eval_time: 10m
        expr: count(ALERTS{alertname="detcdKeyMemoryHigh",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 15m
        expr: count(ALERTS{alertname="detcdKeyMemoryHigh",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiverDown
    interval: 1m
    input_series:
      - {series: 'up{job="archiver",instance="a1"}', values: '1x10 0x10'}
    promql_expr_test:
      - eval_time: 12m
        expr: count(ALERTS{alertname="detcdArchiverDown",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 13m
        expr: count(ALERTS{alertname="detcdArchiverDown",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveIsBehind
    interval: 1m
    input_series:
      - {series: 'detcd_archive_age_seconds{job="archiver",instance="a1"}', values: '1x10 60+60x10'}
      - {series: 'detcd_archive_flush_interval_seconds{job="archiver",instance="a1"}', values: '1x21'}
      - {series: 'detcd_archive_age_seconds{job="archiver",instance="a2"}', values: '290x21'}
      - {series: 'detcd_archive_flush_interval_seconds{job="archiver",instance="a2"}', values: '300x21'}
    promql_expr_test:
      - eval_time: 12m
        expr: count(ALERTS{alertname="detcdArchiveIsBehind",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 13m
        expr: count(ALERTS{alertname="detcdArchiveIsBehind",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveHasNoBase
    interval: 1m
    input_series:
      - {series: 'detcd_archive_base_timestamp_seconds{job="archiver",instance="a1"}', values: '1x10 0x20'}
    promql_expr_test:
      - eval_time: 25m
        expr: count(ALERTS{alertname="detcdArchiveHasNoBase",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 26m
        expr: count(ALERTS{alertname="detcdArchiveHasNoBase",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveBaseFailed
    interval: 1m
    input_series:
      - {series: 'detcd_archive_base_failed{job="archiver",instance="a1"}', values: '0x10 1x20'}
    promql_expr_test:
      - eval_time: 25m
        expr: count(ALERTS{alertname="detcdArchiveBaseFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 26m
        expr: count(ALERTS{alertname="detcdArchiveBaseFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveCleanupFailed
    interval: 1m
    input_series:
      - {series: 'detcd_archive_cleanup_failed{job="archiver",instance="a1"}', values: '0x10 1x20'}
    promql_expr_test:
      - eval_time: 25m
        expr: count(ALERTS{alertname="detcdArchiveCleanupFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 26m
        expr: count(ALERTS{alertname="detcdArchiveCleanupFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveHasLostFiles
    interval: 1m
    input_series:
      - {series: 'detcd_archive_defects{job="archiver",instance="a1"}', values: '0x10 1x20'}
    promql_expr_test:
      - eval_time: 15m
        expr: count(ALERTS{alertname="detcdArchiveHasLostFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 16m
        expr: count(ALERTS{alertname="detcdArchiveHasLostFiles",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdArchiveVerificationFailed
    interval: 1m
    input_series:
      - {series: 'detcd_archive_verification_failed{job="archiver",instance="a1"}', values: '0x10 1x10'}
    promql_expr_test:
      - eval_time: 11m
        expr: count(ALERTS{alertname="detcdArchiveVerificationFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 12m
        expr: count(ALERTS{alertname="detcdArchiveVerificationFailed",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  # The test clock starts at 0, so this verification is a day old after ten minutes.
  - name: detcdArchiveIsNotVerified
    interval: 1m
    input_series:
      - {series: 'detcd_archive_verified_timestamp_seconds{job="archiver",instance="a1"}', values: '-85800x80'}
    promql_expr_test:
      - eval_time: 70m
        expr: count(ALERTS{alertname="detcdArchiveIsNotVerified",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 71m
        expr: count(ALERTS{alertname="detcdArchiveIsNotVerified",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
  - name: detcdDiskStalled
    interval: 1m
    input_series:
      - {series: 'detcd_disk_stall_seconds{job="detcd",instance="m1"}', values: '0 3 45'}
    promql_expr_test:
      - eval_time: 1m
        expr: count(ALERTS{alertname="detcdDiskStalled",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 0}]
      - eval_time: 2m
        expr: count(ALERTS{alertname="detcdDiskStalled",alertstate="firing"}) or vector(0)
        exp_samples: [{value: 1}]
