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

{{/* The names of the Secrets with the certificates, as JSON. They are empty without TLS. */}}
{{- define "dynamo.tls" -}}
{{- $name := printf "%s-tls" (include "dynamo.name" .) -}}
{{- $scraper := .Values.podMonitor.clientSecretName -}}
{{- if eq .Values.tls.mode "disabled" -}}
{{ toJson (dict "node" "" "admin" "" "scraper" "") }}
{{- else if .Values.tls.secretName -}}
{{ toJson (dict "node" .Values.tls.secretName "admin" .Values.tls.adminSecretName "scraper" $scraper) }}
{{- else -}}
{{ toJson (dict "isGenerated" true "node" (print $name "-node") "admin" (print $name "-root") "scraper" ($scraper | default (print $name "-prometheus"))) }}
{{- end -}}
{{- end }}

{{/* cluster.yml without its nodes: a change to this part restarts the pods, and scaling does not. */}}
{{- define "dynamo.settings" -}}
{{- $node := dict "port" 7400 "listen_address" "0.0.0.0" -}}
{{- /* The Services, the probes and the volume depend on these. */ -}}
{{- $fixed := dict "port" "7400" "listen_port" "0 7400" "grpc_port" "0 7500" "metrics_port" "0 7600" "listen_address" "0.0.0.0 ::" "address" "" "data" "/var/lib/dynamo/data" -}}
{{- range $key, $allowed := $fixed -}}
{{- if and (hasKey $.Values.nodeDefaults $key) (not (has (toString (get $.Values.nodeDefaults $key)) (splitList " " $allowed))) -}}
{{- fail (printf "nodeDefaults.%s is set by the chart; remove it. For another port or name, add a Service of your own" $key) -}}
{{- end -}}
{{- end -}}
cluster:
  name: {{ include "dynamo.name" . }}
  id: {{ .Values.cluster.id | default (printf "%s/%s" .Release.Namespace .Release.Name | sha256sum | trunc 32) | quote }}
  partitions: {{ int .Values.cluster.partitions }}
{{- if kindIs "map" .Values.cluster.foundingLimits }}
  founding_limits: {{ toJson .Values.cluster.foundingLimits }}
{{- end }}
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
{{- if ne .Values.tls.mode "disabled" }}
  tls: {mode: {{ .Values.tls.mode }}, directory: /etc/dynamo-tls, cert: tls.crt, key: tls.key}
  authorization: {{ .Values.authorization }}
{{- else if ne .Values.authorization "disabled" }}
{{- fail "authorization needs TLS; remove tls.mode=disabled" }}
{{- end }}
{{- end }}
