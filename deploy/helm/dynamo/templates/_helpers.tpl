{{/* The release's name as the start of a Service's name, which has no dots and begins with a letter. */}}
{{- define "dynamo.release" -}}
{{ regexReplaceAll "^[0-9]" .Release.Name "r${0}" | replace "." "-" }}
{{- end }}

{{/* Always contains `dynamo`, which the alerts match on, and leaves room for suffixes. */}}
{{- define "dynamo.name" -}}
{{- $release := include "dynamo.release" . | trunc 45 | trimSuffix "-" -}}
{{- if contains "dynamo" $release }}{{ $release }}{{ else }}{{ $release }}-dynamo{{ end -}}
{{- end }}

{{- define "dynamo.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "dynamo.labels" -}}
app.kubernetes.io/name: dynamo
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dynamo.nodeLabels" -}}
{{ include "dynamo.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "dynamo.ports" -}}
- {name: native, port: 7400, targetPort: native}
- {name: grpc, port: 7500, targetPort: grpc}
- {name: http, port: 7600, targetPort: http}
{{- end }}

{{- define "dynamo.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.placement.nodeSelector }}
tolerations: {{ toJson .Values.placement.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "dynamo.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* cluster.yml without its nodes: a change to this part restarts the pods, and scaling does not. */}}
{{- define "dynamo.settings" -}}
{{- $node := dict "port" 7400 "listen_address" "0.0.0.0" -}}
cluster:
  name: {{ include "dynamo.name" . }}
  id: {{ .Values.cluster.id | default (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 32) | quote }}
  partitions: {{ int .Values.cluster.partitions }}
defaults:
  node: {{ toJson (mergeOverwrite $node .Values.nodeDefaults) }}
tables: {{ toJson .Values.tables }}
timing: {{ toJson .Values.timing }}
limits: {{ toJson .Values.limits }}
security:
  console: {{ toJson .Values.console }}
{{- if .Values.encryption.secretName }}
  encryption_key_file: /etc/dynamo-encryption/keys
{{- end }}
{{- if .Values.tls.secretName }}
  tls: {mode: {{ .Values.tls.mode }}, directory: /etc/dynamo-tls, cert: tls.crt, key: tls.key}
  authorization: {{ .Values.authorization }}
{{- else if ne .Values.authorization "disabled" }}
{{- fail "authorization needs TLS; set tls.secretName" }}
{{- end }}
{{- end }}
