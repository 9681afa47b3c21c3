# Prometheus rules for dynamo-kv. Each alert has an entry in docs/reference/runbook.md.
# A cluster is one (namespace, job), and the job's name must contain `dynamo`.

groups:
  - name: dynamo-slo
    rules:
      # The objectives over 30 days, as the share of requests that may be bad.
      - record: dynamo:slo_budget:ratio
        labels: {slo: availability}
        expr: vector(0.001)
      - record: dynamo:slo_budget:ratio
        labels: {slo: latency}
        expr: vector(0.01)

      # Python clients read from the replicas without a coordinator, and turn to one on a failure.
      # Their successful reads are estimated as the replica reads at R = 2 that no get explains.
      - record: dynamo:slo_requests:rate2m
        labels: {slo: availability}
        expr: |
          sum by (namespace, job) (rate(dynamo_operation_seconds_count{operation!~"replica_.*"}[2m]))
          + clamp_min(
              sum by (namespace, job) (rate(dynamo_operation_seconds_count{operation="replica_get",outcome="ok"}[2m])) / 2
              - sum by (namespace, job) (rate(dynamo_operation_seconds_count{operation="get"}[2m])), 0)
      - record: dynamo:slo_bad_requests:rate2m
        labels: {slo: availability}
        expr: |
          clamp_min(
            sum by (namespace, job) (rate(dynamo_operation_seconds_count{operation!~"replica_.*",outcome!="ok"}[2m]))
            - sum by (namespace, job) (rate(dynamo_invalid_requests_total[2m])), 0)

      # Successful puts and gets that took over 100 ms at the coordinator.
      - record: dynamo:slo_requests:rate2m
        labels: {slo: latency}
        expr: sum by (namespace, job) (rate(dynamo_operation_seconds_count{operation=~"put|get",outcome="ok"}[2m]))
      - record: dynamo:slo_bad_requests:rate2m
        labels: {slo: latency}
        expr: |
          dynamo:slo_requests:rate2m{slo="latency"} - ignoring (slo)
          sum by (namespace, job) (rate(dynamo_operation_seconds_bucket{operation=~"put|get",outcome="ok",le="0.1"}[2m]))

      # 1 uses up the budget in exactly 30 days.
      - record: dynamo:slo_burn_rate:5m
        expr: |
          sum_over_time(dynamo:slo_bad_requests:rate2m[5m]) / (sum_over_time(dynamo:slo_requests:rate2m[5m]) > 0)
          / on (slo) group_left dynamo:slo_budget:ratio
      - record: dynamo:slo_burn_rate:30m
        expr: |
          sum_over_time(dynamo:slo_bad_requests:rate2m[30m]) / (sum_over_time(dynamo:slo_requests:rate2m[30m]) > 0)
          / on (slo) group_left dynamo:slo_budget:ratio
      - record: dynamo:slo_burn_rate:1h
        expr: |
          sum_over_time(dynamo:slo_bad_requests:rate2m[1h]) / (sum_over_time(dynamo:slo_requests:rate2m[1h]) > 0)
          / on (slo) group_left dynamo:slo_budget:ratio
      - record: dynamo:slo_burn_rate:6h
        expr: |
          sum_over_time(dynamo:slo_bad_requests:rate2m[6h]) / (sum_over_time(dynamo:slo_requests:rate2m[6h]) > 0)
          / on (slo) group_left dynamo:slo_budget:ratio
      - record: dynamo:slo_burn_rate:3d
        expr: |
          sum_over_time(dynamo:slo_bad_requests:rate2m[3d]) / (sum_over_time(dynamo:slo_requests:rate2m[3d]) > 0)
          / on (slo) group_left dynamo:slo_budget:ratio

      - alert: DynamoErrorBudgetBurnFast
        expr: |
          (dynamo:slo_burn_rate:1h > 14.4 and dynamo:slo_burn_rate:5m > 14.4)
          or (dynamo:slo_burn_rate:6h > 6 and dynamo:slo_burn_rate:30m > 6)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is using up its {{ $labels.slo }} budget within days"
          runbook: docs/reference/runbook.md#dynamoerrorbudgetburnfast
      - alert: DynamoErrorBudgetBurnSlow
        expr: dynamo:slo_burn_rate:3d > 1 and dynamo:slo_burn_rate:6h > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is on course to miss its {{ $labels.slo }} objective"
          runbook: docs/reference/runbook.md#dynamoerrorbudgetburnslow

  - name: dynamo-nodes
    rules:
      - alert: DynamoNodeDown
        expr: up{job=~".*dynamo.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook: docs/reference/runbook.md#dynamonodedown
      - alert: DynamoQuorumAtRisk
        expr: |
          count by (namespace, job) (
            up{job=~".*dynamo.*"} == 0 or max without (worker) (dynamo_partitions_missing) > 0
          ) > 1
          or sum by (namespace, job) (up{job=~".*dynamo.*"}) == 0
          or min by (namespace, job) (dynamo_members_unreachable) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Several nodes of {{ $labels.job }} are down or rebuilding"
          runbook: docs/reference/runbook.md#dynamoquorumatrisk
      - alert: DynamoMetricsAbsent
        expr: absent(up{job=~".*dynamo.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no dynamo-kv target"
          runbook: docs/reference/runbook.md#dynamometricsabsent
      - alert: DynamoPeerUnreachable
        expr: dynamo_members_unreachable > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a member"
          runbook: docs/reference/runbook.md#dynamopeerunreachable
      - alert: DynamoPeerFlapping
        expr: avg_over_time(dynamo_members_flapping[10m]) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing and regaining a member"
          runbook: docs/reference/runbook.md#dynamopeerflapping
      - alert: DynamoNodeRestarting
        expr: changes(process_start_time_seconds{job=~".*dynamo.*"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted more than three times in 30 minutes"
          runbook: docs/reference/runbook.md#dynamonoderestarting
      - alert: DynamoClockSkew
        expr: abs(dynamo_clock_ahead_seconds) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and {{ $labels.peer }} differ by over 250 ms"
          runbook: docs/reference/runbook.md#dynamoclockskew
      - alert: DynamoClockWrong
        expr: max without (worker) (abs(dynamo_clock_error_seconds)) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          runbook: docs/reference/runbook.md#dynamoclockwrong
      - alert: DynamoClockUnconfirmed
        expr: max without (worker) (dynamo_clock_source{source=~"disputed|unchecked"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $labels.source }}, which delays expiry"
          runbook: docs/reference/runbook.md#dynamoclockunconfirmed
      - alert: DynamoRingChangeStuck
        expr: max by (namespace, job) (dynamo_ring_change_running) == 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "A membership change of {{ $labels.job }} has not finished in six hours"
          runbook: docs/reference/runbook.md#dynamoringchangestuck

  # The nodes smooth these gauges, so the rules fire at once. `dynamo doctor` has the same thresholds.
  - name: dynamo-sick-nodes
    interval: 5s
    rules:
      - alert: DynamoDiskHung
        expr: dynamo_disk_wait_seconds >= 10 or dynamo_disk_probe_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} completes no writes"
          runbook: docs/reference/runbook.md#dynamodiskhung
      - alert: DynamoDiskSlow
        expr: dynamo_disk_probe_seconds >= 0.1
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes over 100 ms to sync"
          runbook: docs/reference/runbook.md#dynamodiskslow
      - alert: DynamoNodeStuttering
        expr: dynamo_paused_ratio >= 0.2
        labels: {severity: warning}
        annotations:
          summary: "The process of {{ $labels.instance }} keeps being paused"
          runbook: docs/reference/runbook.md#dynamonodestuttering
      - alert: DynamoStaleReads
        expr: |
          sum by (namespace, job, table) (rate(dynamo_stale_reads_total{age_ms="1000"}[5m]))
          / sum by (namespace, job, table) (rate(dynamo_estimated_reads_total[5m])) > 0.001
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Over 0.1% of the gets of {{ $labels.table }} miss a write that is a second old"
          runbook: docs/reference/runbook.md#dynamostalereads
      - alert: DynamoLinkLossy
        expr: dynamo_link_loss_ratio >= 0.02
        labels: {severity: warning}
        annotations:
          summary: "Packets from {{ $labels.instance }} to {{ $labels.peer }} are being lost"
          runbook: docs/reference/runbook.md#dynamolinklossy
      - alert: DynamoStoreQuarantined
        expr: dynamo_quarantined_stores > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has quarantined a store"
          runbook: docs/reference/runbook.md#dynamostorequarantined

  # The label `region` names the other region, so give the scrape targets no label of that name.
  - name: dynamo-regions
    rules:
      - alert: DynamoRegionUnreachable
        expr: max by (namespace, job, region) (dynamo_region_members_reachable) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} reaches region {{ $labels.region }}"
          runbook: docs/reference/runbook.md#dynamoregionunreachable
      - alert: DynamoRegionLagHigh
        expr: max by (namespace, job, region) (dynamo_region_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes from region {{ $labels.region }} reach {{ $labels.job }} over a minute late"
          runbook: docs/reference/runbook.md#dynamoregionlaghigh

  - name: dynamo-data
    rules:
      - alert: DynamoWritesBlocked
        expr: avg_over_time(dynamo_writes_blocked[5m]) > 0.5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes: its disk or memtable is full"
          runbook: docs/reference/runbook.md#dynamowritesblocked
      - alert: DynamoDiskFilling
        expr: |
          predict_linear(dynamo_disk_free_bytes[6h], 24 * 3600) < 0
          and dynamo_disk_free_bytes offset 1h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: docs/reference/runbook.md#dynamodiskfilling
      - alert: DynamoCorruptRecords
        expr: increase(dynamo_corrupt_records_total[1h]) > 0 or dynamo_damaged_keys > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records"
          runbook: docs/reference/runbook.md#dynamocorruptrecords
      - alert: DynamoRebuildStalled
        expr: dynamo_partitions_missing > 0 and changes(dynamo_partitions_missing[15m]) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not making progress with its rebuild"
          runbook: docs/reference/runbook.md#dynamorebuildstalled
      - alert: DynamoHintsRejected
        expr: increase(dynamo_hints_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no room for more hints"
          runbook: docs/reference/runbook.md#dynamohintsrejected
      - alert: DynamoCopiesMissing
        expr: sum without (worker) (dynamo_unconfirmed_partitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may lack writes of table {{ $labels.table }}"
          runbook: docs/reference/runbook.md#dynamocopiesmissing
      - alert: DynamoSweepBehind
        expr: max without (worker, table) (dynamo_swept_age_seconds) > 604800
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not checked some records for damage for a week"
          runbook: docs/reference/runbook.md#dynamosweepbehind
      - alert: DynamoAntiEntropyBehind
        expr: max without (table) (dynamo_compared_age_seconds) > 600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a partition that was not compared for ten minutes"
          runbook: docs/reference/runbook.md#dynamoantientropybehind
      - alert: DynamoReplicasDiverging
        expr: dynamo_repair_alarm > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repairs more than 0.1 % of the records that it serves"
          runbook: docs/reference/runbook.md#dynamoreplicasdiverging
      # The time until the first disk of a cluster has no free space; absent while none is filling up.
      - record: dynamo:disk_time_left:seconds
        expr: min by (namespace, job) (dynamo_disk_free_bytes / (-deriv(dynamo_disk_free_bytes[30m]) > 0))
      - alert: DynamoBacklogGrowing
        # The kinds that are left out have the three alerts below.
        expr: |
          max by (namespace, job, kind) (
            dynamo_background_lag_seconds{kind!~"expiry|register|transactional_expiry|change_log|backfill"}
            > dynamo_background_lag_limit_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} job of {{ $labels.job }} is {{ $value | humanizeDuration }} behind"
          description: &backlog >-
            {{ $cluster := printf "namespace=%q,job=%q" $labels.namespace $labels.job -}}
            {{ range printf "max by (peer) (dynamo_member_state{%s,state='dead'}) == 1" $cluster | query | sortByLabel "peer" -}}
            {{ .Labels.peer }} is down. {{ else }}No node is down; `dynamo doctor` looks for other causes. {{ end -}}
            {{ with printf "dynamo:disk_time_left:seconds{%s}" $cluster | query -}}
            The first disk is full in {{ . | first | value | humanizeDuration }}.{{ else }}No disk is filling up.{{ end }}
          runbook: docs/reference/runbook.md#dynamobackloggrowing
      - alert: DynamoExpiryBehind
        expr: max by (namespace, job) (dynamo_expiry_lag_seconds) > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} deletes expired items over a minute late"
          description: *backlog
          runbook: docs/reference/runbook.md#dynamoexpirybehind
      - alert: DynamoChangeLogBehind
        expr: max by (namespace, job) (dynamo_change_log_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Changes are missing from a change log of {{ $labels.job }}"
          description: *backlog
          runbook: docs/reference/runbook.md#dynamochangelogbehind
      - alert: DynamoBackfillStalled
        expr: max by (namespace, job) (dynamo_backfill_lag_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A backfill of {{ $labels.job }} has finished no partition for an hour"
          description: *backlog
          runbook: docs/reference/runbook.md#dynamobackfillstalled
      - alert: DynamoArchiveStalled
        expr: max by (namespace, job) (dynamo_archive_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.job }} is over a minute behind"
          runbook: docs/reference/runbook.md#dynamoarchivestalled
      - alert: DynamoArchiveIncomplete
        expr: max by (namespace, job) (dynamo_archive_tables_left_out) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The continuous backup of {{ $labels.job }} leaves tables out"
          runbook: docs/reference/runbook.md#dynamoarchiveincomplete
      - alert: DynamoTrialRestoreFailed
        expr: max by (namespace, job) (dynamo_archive_trials_failing) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A trial restore of {{ $labels.job }} has failed or is overdue"
          runbook: docs/reference/runbook.md#dynamotrialrestorefailed

  - name: dynamo-security
    rules:
      - alert: DynamoCertificateExpiring
        expr: dynamo_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          runbook: docs/reference/runbook.md#dynamocertificateexpiring
      - alert: DynamoCertificateExpiryImminent
        expr: dynamo_tls_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within two days"
          runbook: docs/reference/runbook.md#dynamocertificateexpiryimminent
      - alert: DynamoCertificateReloadFailed
        expr: dynamo_tls_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate"
          runbook: docs/reference/runbook.md#dynamocertificatereloadfailed
      - alert: DynamoRequestsDenied
        expr: |
          sum by (namespace, job) (
            rate(dynamo_requests_denied_total[5m]) + rate(dynamo_requests_unauthenticated_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps denying requests"
          runbook: docs/reference/runbook.md#dynamorequestsdenied
      - alert: DynamoRequestsRateLimited
        expr: sum by (namespace, job) (rate(dynamo_requests_rate_limited_total[5m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps rejecting requests at a rate limit"
          runbook: docs/reference/runbook.md#dynamorequestsratelimited

  - name: shop-orders
    rules:
      - alert: ShopSagasStuck
        expr: max by (namespace, job) (shop_sagas_stuck) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Purchases of {{ $labels.job }} cannot finish without an operator"
          runbook: docs/reference/runbook.md#shopsagasstuck
      - alert: ShopDeadLetters
        expr: max by (namespace, job) (shop_dead_letters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Event consumers of {{ $labels.job }} have given up on some events"
          runbook: docs/reference/runbook.md#shopdeadletters

  - name: shop-load
    rules:
      # Measured at the gateway, so that a checkout which reaches no service counts too.
      - alert: ShopCheckoutSlow
        expr: |
          (sum by (namespace, job) (rate(shop_call_seconds_bucket{
             method=~"POST /api/checkout|POST /api/checkout/one-click|POST /checkout/payment", code!~"5..", le="0.5"}[5m]))
           or 0 * sum by (namespace, job) (rate(shop_call_seconds_count[5m])))
          / sum by (namespace, job) (rate(shop_call_seconds_count{
             method=~"POST /api/checkout|POST /api/checkout/one-click|POST /checkout/payment"}[5m])) < 0.99
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Over 1% of the checkouts of {{ $labels.job }} fail or take more than 500 ms"
          runbook: docs/reference/runbook.md#shopcheckoutslow
      - alert: ShopShedding
        expr: |
          sum by (namespace, job) (
            rate(shop_call_seconds_count{method="shed"}[5m])
            or rate(shop_call_seconds_count{code="RESOURCE_EXHAUSTED"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps refusing requests because of overload"
          runbook: docs/reference/runbook.md#shopshedding
