{{- if and (include "shop.workloads" . | fromJson) .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "shop.name" . }}
  labels: {{ toJson (mergeOverwrite (include "shop.labels" . | fromYaml) .Values.podMonitor.labels) }}
spec:
  selector:
    matchLabels: {{- include "shop.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      relabelings:
        # The store's alerts take every job whose name contains `dynamo` for a cluster.
        - {targetLabel: job, replacement: shop}
        - targetLabel: workload
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          replacement: {{ include "shop.name" . }}-$1
        - {targetLabel: rollout_hash, sourceLabels: [__meta_kubernetes_pod_label_rollouts_pod_template_hash]}
{{- end }}
