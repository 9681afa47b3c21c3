{{- if and (include "shop.workloads" . | fromJson) (ne .Values.shop.rollout.strategy "rolling") }}
{{- $polls := (.Files.Get "files/shop-services.yaml" | fromYaml).longPolls | join "|" }}
{{- $pods := printf `namespace="%s",workload="{{args.workload}}",rollout_hash="{{args.hash}}",method!~"shed|WebSocket .*|/grpc.*|.*/(%s)"` .Release.Namespace $polls }}
{{- $all := printf "(sum(rate(shop_call_seconds_count{%s}[1m])) > 0)" $pods }}
{{- $errors := printf `(sum(rate(shop_call_seconds_count{%s,code=~"5..|UNKNOWN|INTERNAL|UNAVAILABLE|UNIMPLEMENTED|DEADLINE_EXCEEDED|DATA_LOSS|PERMISSION_DENIED"}[1m])) or vector(0)) / %s` $pods $all }}
{{- $slow := printf `1 - sum(rate(shop_call_seconds_bucket{%s,le="0.5"}[1m])) / %s` $pods $all }}
{{- $limits := .Values.shop.rollout }}
# A failure rolls the release back. Without traffic neither condition holds, and the rollout pauses.
apiVersion: argoproj.io/v1alpha1
kind: AnalysisTemplate
metadata:
  name: {{ include "shop.name" . }}
  labels: {{- include "shop.labels" . | nindent 4 }}
spec:
  args: [{name: workload}, {name: hash}]
  metrics:
    {{- range list (list "errors" $errors $limits.errorShareMax) (list "slow" $slow $limits.slowShareMax) }}
    - name: {{ index . 0 }}
      # Callers find a new pod within a minute, and the query covers another.
      initialDelay: 2m
      interval: 1m
      count: 4
      failureLimit: 1
      successCondition: len(result) > 0 && result[0] <= {{ index . 2 }}
      failureCondition: len(result) > 0 && result[0] > {{ index . 2 }}
      provider:
        prometheus:
          address: {{ include "shop.prometheus" $ }}
          query: {{ index . 1 | quote }}
    {{- end }}
{{- end }}
