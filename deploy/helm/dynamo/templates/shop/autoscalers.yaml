{{- define "shop.scalingBehavior" -}}
scaleUp: {stabilizationWindowSeconds: 0}
scaleDown:
  stabilizationWindowSeconds: 300
  policies: [{type: Percent, value: 25, periodSeconds: 60}]
{{- end }}

{{- range $key, $each := include "shop.workloads" . | fromJson }}
{{- $scaling := $.Values.shop.autoscaling }}
{{- if and $scaling.schedules (ne $scaling.mode "keda") }}{{ fail "shop.autoscaling.schedules need mode: keda" }}{{ end }}
{{- if gt (int $each.minReplicas) (int $each.maxReplicas) }}
{{- fail (printf "%s has minReplicas %v above maxReplicas %v" $key $each.minReplicas $each.maxReplicas) }}
{{- end }}
{{- $target := merge (dict "name" $each.name) (include "shop.kind" $ | fromYaml) }}
{{- $utilization := dict "cpu" $scaling.cpuPercent "memory" $scaling.memoryPercent }}
{{- if eq $scaling.mode "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  scaleTargetRef: {{ toJson $target }}
  minReplicas: {{ int $each.minReplicas }}
  maxReplicas: {{ int $each.maxReplicas }}
  behavior: {{- include "shop.scalingBehavior" $ | nindent 4 }}
  metrics:
    {{- range $resource, $percent := $utilization }}
    - type: Resource
      resource: {name: {{ $resource }}, target: {type: Utilization, averageUtilization: {{ int $percent }}}}
    {{- end }}
    {{- with $scaling.requestsMetric }}
    - type: Pods
      pods: {metric: {name: {{ quote . }}}, target: {type: AverageValue, averageValue: "{{ int $scaling.requestsPerPod }}"}}
    {{- end }}
{{- else if eq $scaling.mode "keda" }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  scaleTargetRef: {{ toJson $target }}
  minReplicaCount: {{ int $each.minReplicas }}
  maxReplicaCount: {{ int $each.maxReplicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior: {{- include "shop.scalingBehavior" $ | nindent 8 }}
  triggers:
    {{- range $resource, $percent := $utilization }}
    - {type: {{ $resource }}, metricType: Utilization, metadata: {value: "{{ int $percent }}"}}
    {{- end }}
    - type: prometheus
      metadata:
        serverAddress: {{ include "shop.prometheus" $ }}
        query: sum(rate(shop_call_seconds_count{namespace="{{ $.Release.Namespace }}",workload="{{ $each.name }}"}[1m]))
        threshold: "{{ int $scaling.requestsPerPod }}"
    {{- range $scaling.schedules }}
    - type: cron
      metadata: {{ omit . "replicas" | merge (dict "desiredReplicas" (.replicas | int | toString)) | toJson }}
    {{- end }}
{{- end }}
{{- end }}
