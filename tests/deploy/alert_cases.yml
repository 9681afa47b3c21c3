# Input for test_alert_rules.py: series in promtool's notation, one sample a minute, and every alert
# that fires at the end, with its `slo` label if it has one. Series get job="dynamo" and, unless they
# have one, instance="n1". A healthy `up` series is added unless the case has its own.

- name: healthy
  minutes: 90
  series:
    dynamo_operation_seconds_count{operation="put",outcome="ok"}: 0+60000x90
    dynamo_operation_seconds_bucket{operation="put",outcome="ok",le="0.1"}: 0+59700x90
    dynamo_operation_seconds_count{operation="put",outcome="unknown"}: 0+30x90
    dynamo_operation_seconds_count{operation="get",outcome="failed"}: &zero "0x90"
    dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}: *zero
    dynamo_invalid_requests_total: *zero
    dynamo_disk_free_bytes: 1000000-1x90
    dynamo_members_unreachable: 0x80 1 0x9
    dynamo_writes_blocked: 0x86 1 0x3
    dynamo_disk_wait_seconds: 2x90
    dynamo_disk_probe_seconds: 0.04x90
    dynamo_paused_ratio: 0.14x90
    dynamo_link_loss_ratio{peer="n2"}: 0.005x90
    dynamo_partitions_missing: 100-1x90
    dynamo_in_sync_age_seconds: 0+60x90  # beside a hot item
    dynamo_compared_age_seconds{table="cart"}: 12x90
    dynamo_unconfirmed_partitions{table="cart"}: 0x87 256x2  # after a restart
    dynamo_swept_age_seconds{table="cart"}: 0+60x90
    dynamo_clock_error_seconds: *zero
    dynamo_clock_source{source="majority"}: 1x90
    dynamo_clock_source{source="unchecked"}: *zero
    dynamo_tls_certificate_expiry_timestamp_seconds{certificate="node"}: 9000000x90
  firing: []

- name: two percent of the puts fail
  minutes: 20
  series:
    dynamo_operation_seconds_count{operation="put",outcome="ok"}: 0+980x20
    dynamo_operation_seconds_count{operation="put",outcome="unknown"}: 0+20x20
    dynamo_operation_seconds_count{operation="get",outcome="failed"}: *zero
    dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}: *zero
    dynamo_invalid_requests_total: *zero
  firing: [DynamoErrorBudgetBurnFast availability]

- name: the page ends soon after the failures, but the budget is still overspent
  minutes: 70
  series:
    dynamo_operation_seconds_count{operation="put",outcome="ok"}: 0+900x70
    dynamo_operation_seconds_count{operation="put",outcome="unknown"}: 0+100x30 3000x40
    dynamo_operation_seconds_count{operation="get",outcome="failed"}: *zero
    dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}: *zero
    dynamo_invalid_requests_total: *zero
  firing: [DynamoErrorBudgetBurnSlow availability]

- name: failures that are the callers' fault
  minutes: 20
  series:
    dynamo_operation_seconds_count{operation="put",outcome="ok"}: 0+500x20
    dynamo_operation_seconds_count{operation="get",outcome="failed"}: 0+500x20
    dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}: *zero
    dynamo_invalid_requests_total: 0+500x20
  firing: []

- name: rare failures among direct reads
  minutes: 20
  series:
    dynamo_operation_seconds_count{operation="get",outcome="failed"}: 0+1x20
    dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}: 0+20000x20
    dynamo_invalid_requests_total: *zero
  firing: []

- name: a fifth of the puts is slow
  minutes: 20
  series:
    dynamo_operation_seconds_count{operation="put",outcome="ok"}: 0+1000x20
    dynamo_operation_seconds_bucket{operation="put",outcome="ok",le="0.1"}: 0+800x20
  firing: [DynamoErrorBudgetBurnFast latency]

- name: one node is down
  minutes: 5
  series:
    up: 1x5
    up{instance="n2"}: "0x5"
    dynamo_members_unreachable: 1x5
  firing: [DynamoNodeDown, DynamoPeerUnreachable]

- name: one node is down while another rebuilds
  minutes: 5
  series:
    up: 1x5
    up{instance="n2"}: "0x5"
    dynamo_partitions_missing: 9x5
  firing: [DynamoNodeDown, DynamoQuorumAtRisk]

- name: several workers of one node rebuild
  minutes: 5
  series:
    dynamo_partitions_missing{worker="0"}: 9x5
    dynamo_partitions_missing{worker="1"}: 9x5
  firing: []

- name: the targets are gone
  minutes: 15
  series: {up: 1 stale}
  firing: [DynamoMetricsAbsent]

- name: an unstable node
  minutes: 30
  series:
    dynamo_members_flapping: 1x30
    process_start_time_seconds: 0+60x30
    dynamo_clock_ahead_seconds{peer="n2"}: -0.3x30
  firing: [DynamoPeerFlapping, DynamoNodeRestarting, DynamoClockSkew]

- name: a clock is ten minutes slow
  minutes: 3
  series: {dynamo_clock_error_seconds: -600x3}
  firing: [DynamoClockWrong]

- name: two clocks disagree
  minutes: 10
  series:
    dynamo_clock_source{source="disputed"}: 1x10
  firing: [DynamoClockUnconfirmed]

- name: a node does not catch up
  minutes: 40
  series:
    dynamo_unconfirmed_partitions{table="ledger",worker="0"}: 3x40
    dynamo_unconfirmed_partitions{table="ledger",worker="1"}: 4x40
    dynamo_unconfirmed_partitions{table="cart",worker="0"}: 0x40
    dynamo_compared_age_seconds{table="ledger"}: 0+60x40
    dynamo_swept_age_seconds{table="ledger"}: 604000+60x40
  firing: [DynamoCopiesMissing, DynamoAntiEntropyBehind, DynamoSweepBehind]

- name: a ring change that never ends
  minutes: 370
  series: {dynamo_ring_change_running: 1x370}
  firing: [DynamoRingChangeStuck]

- name: a bad disk
  minutes: 130
  series:
    dynamo_writes_blocked: 1x130
    dynamo_disk_free_bytes: 1000-1x130
    dynamo_corrupt_records_total: 0x100 1x30
  firing: [DynamoWritesBlocked, DynamoDiskFilling, DynamoCorruptRecords]

- name: repair does not keep up
  minutes: 40
  series:
    dynamo_partitions_missing: 7x40
    dynamo_hints_refused_total: 0+1x40
    dynamo_compared_age_seconds{table="cart"}: 0+60x40
    dynamo_repair_alarm: 1x40
  firing: [DynamoRebuildStalled, DynamoHintsRejected, DynamoAntiEntropyBehind, DynamoReplicasDiverging]

- name: upkeep of transactional tables is stuck
  minutes: 70
  series:
    dynamo_expiry_lag_seconds: 0+60x70
    dynamo_change_log_lag_seconds: 0+60x70
    dynamo_backfill_lag_seconds: 0+60x70
  firing: [DynamoExpiryBehind, DynamoChangeLogBehind, DynamoBackfillStalled]

- name: a dead owner holds up tombstone GC
  minutes: 20
  series:
    dynamo_background_lag_seconds{kind="tombstone"}: 0+60x20
    dynamo_background_lag_limit_seconds{kind="tombstone"}: 60x20
    dynamo_member_state{peer="n2",state="dead"}: 0x20
    dynamo_member_state{peer="n3",state="dead"}: 1x20
    dynamo_disk_free_bytes: 8400-60x20
  firing: [DynamoBacklogGrowing]
  notice:
    exp_labels: {job: dynamo, kind: tombstone, severity: warning}
    exp_annotations:
      summary: The tombstone job of dynamo is 20m 0s behind
      description: n3 is down. The first disk is full in 2h 0m 0s.
      runbook: docs/reference/runbook.md#dynamobackloggrowing

- name: expiry is behind without a fault, and a long job is within its limit
  minutes: 20
  series:
    dynamo_expiry_lag_seconds: 0+60x20
    dynamo_background_lag_seconds{kind="repack"}: 0+60x20
    dynamo_background_lag_limit_seconds{kind="repack"}: 3600x20
    dynamo_disk_free_bytes: 8400x20
  firing: [DynamoExpiryBehind]
  notice:
    exp_labels: {job: dynamo, severity: warning}
    exp_annotations:
      summary: dynamo deletes expired items over a minute late
      description: No node is down; `dynamo doctor` looks for other causes. No disk is filling up.
      runbook: docs/reference/runbook.md#dynamoexpirybehind

- name: the archiver has stopped
  minutes: 10
  series:
    dynamo_archive_lag_seconds: 15+60x10
  firing: [DynamoArchiveStalled]

- name: two regions archive to one location
  minutes: 10
  series:
    dynamo_archive_lag_seconds: 15x10
    dynamo_archive_tables_left_out: 0 1x9
  firing: [DynamoArchiveIncomplete]

- name: a trial restore fails
  minutes: 10
  series:
    dynamo_archive_lag_seconds: 15x10
    dynamo_archive_trials_failing: 0x5 1x4
  firing: [DynamoTrialRestoreFailed]

- name: the archiver restarts
  minutes: 10
  series:
    dynamo_archive_lag_seconds: 15x6 75 135 15 15
  firing: []

- name: a bulk expiry and a slow backfill
  minutes: 20
  series:
    dynamo_expiry_lag_seconds: 0x15 60+60x4
    dynamo_backfill_lag_seconds: 0+60x20
  firing: []

- name: a certificate has a week left, and its successor is broken
  minutes: 15
  series:
    dynamo_tls_certificate_expiry_timestamp_seconds{certificate="node"}: 604800x15
    dynamo_tls_reload_failed: 1x15
  firing: [DynamoCertificateExpiring, DynamoCertificateReloadFailed]

- name: the CA has a day left
  minutes: 15
  series:
    dynamo_tls_certificate_expiry_timestamp_seconds{certificate="ca"}: 86400x15
  firing: [DynamoCertificateExpiring, DynamoCertificateExpiryImminent]

- name: refused clients
  minutes: 25
  series:
    dynamo_requests_denied_total: *zero
    dynamo_requests_unauthenticated_total: 0+60x25
    dynamo_requests_rate_limited_total: 0+600x25
  firing: [DynamoRequestsDenied, DynamoRequestsRateLimited]

- name: a stuck purchase and a dead letter
  minutes: 10
  series:
    shop_sagas_stuck: 1x10
    shop_dead_letters: 1x10
  firing: [ShopSagasStuck, ShopDeadLetters]

- name: an overloaded shop whose checkout is fast
  minutes: 20
  series:
    shop_call_seconds_count{method="shed",code="503"}: 0+6000x20
    shop_call_seconds_count{method="POST /api/checkout",code="200"}: 0+600x20
    shop_call_seconds_bucket{method="POST /api/checkout",code="200",le="0.5"}: 0+598x20
  firing: [ShopShedding]

- name: slow checkouts
  minutes: 20
  series:
    shop_call_seconds_count{method="POST /api/checkout",code="200"}: 0+600x20
    shop_call_seconds_bucket{method="POST /api/checkout",code="200",le="0.5"}: 0+580x20
  firing: [ShopCheckoutSlow]

- name: every checkout fails at once
  minutes: 20
  series:
    shop_call_seconds_count{method="POST /checkout/payment",code="503"}: 0+60x20
    shop_call_seconds_bucket{method="POST /checkout/payment",code="503",le="0.5"}: 0+60x20
  firing: [ShopCheckoutSlow]

- name: a region is away
  minutes: 10
  series:
    dynamo_region_members_reachable{region="us"}: 3 0x9
    dynamo_region_members_reachable{region="ap"}: 3x10
    dynamo_region_lag_seconds{region="us"}: 0+60x10
  firing: [DynamoRegionUnreachable, DynamoRegionLagHigh]

- name: one node lacks a link to a region, whose lag is high only briefly
  minutes: 10
  series:
    dynamo_region_members_reachable{region="us"}: 0x10
    dynamo_region_members_reachable{region="us",instance="n2"}: 3x10
    dynamo_region_lag_seconds{region="us"}: 0x7 90x2
  firing: []

- name: a sick node is reported at the first sample
  minutes: 2
  series:
    dynamo_disk_wait_seconds: 0 0 11
    dynamo_disk_probe_seconds: 0 0 0.3
    dynamo_paused_ratio: 0 0 0.4
    dynamo_link_loss_ratio{peer="n2"}: 0 0 0.1
    dynamo_quarantined_stores: 0 0 1
  firing: [DynamoDiskHung, DynamoDiskSlow, DynamoNodeStuttering, DynamoLinkLossy, DynamoStoreQuarantined]

- name: reads are a second out of date
  minutes: 7
  series:
    dynamo_estimated_reads_total{table="cart"}: 0+10000x7
    dynamo_stale_reads_total{table="cart",age_ms="1000"}: 0+20x7
  firing: [DynamoStaleReads]

- name: a disk fails
  minutes: 7
  series:
    dynamo_disk_probe_failed: 1x7
  firing: [DynamoDiskHung]
