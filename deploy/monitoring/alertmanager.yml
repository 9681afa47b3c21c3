# An example: point the two webhooks at your pager and your ticket system.

route:
  receiver: ticket
  group_by: [alertname, namespace, job]
  group_wait: 30s
  repeat_interval: 12h
  routes:
    - matchers: [severity="critical"]
      receiver: page
      repeat_interval: 1h

receivers:
  - name: page
    webhook_configs: [{url: "http://127.0.0.1:5001/page"}]
  - name: ticket
    webhook_configs: [{url: "http://127.0.0.1:5001/ticket"}]

inhibit_rules:
  # These follow from a node being down.
  - source_matchers: [alertname="DynamoNodeDown"]
    target_matchers: ['alertname=~"DynamoPeerUnreachable|DynamoAntiEntropyBehind|DynamoReplicasDiverging"']
    equal: [namespace, job]
  - source_matchers: [alertname="DynamoRegionUnreachable"]
    target_matchers: ['alertname=~"DynamoPeerUnreachable|DynamoAntiEntropyBehind"']
    equal: [namespace, job]
  - source_matchers: [alertname="DynamoRegionUnreachable"]
    target_matchers: [alertname="DynamoRegionLagHigh"]
    equal: [namespace, job, region]
  - source_matchers: [alertname="DynamoErrorBudgetBurnFast"]
    target_matchers: [alertname="DynamoErrorBudgetBurnSlow"]
    equal: [namespace, job, slo]
