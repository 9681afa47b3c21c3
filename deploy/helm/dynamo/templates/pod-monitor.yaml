{{- $tls := include "dynamo.tls" . | fromJson }}
{{- if .Values.podMonitor.enabled }}
{{- $name := include "dynamo.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson (mergeOverwrite (include "dynamo.labels" . | fromYaml) .Values.podMonitor.labels) }}
spec:
  selector:
    matchLabels: {{- include "dynamo.nodeLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: 10s
      relabelings:
        - {targetLabel: job, replacement: {{ $name }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if $tls.node }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ include "dynamo.domain" . }}
        ca: {secret: {name: {{ quote $tls.node }}, key: ca.crt}}
        {{- with required "scraping over TLS needs podMonitor.clientSecretName" $tls.scraper }}
        cert: {secret: {name: {{ quote . }}, key: tls.crt}}
        keySecret: {name: {{ quote . }}, key: tls.key}
        {{- end }}
      {{- end }}
{{- end }}
