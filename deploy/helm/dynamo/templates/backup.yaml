{{- $tls := include "dynamo.tls" . | fromJson }}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such section. */}}
{{- $backup := .Values.backup | default dict }}
{{- if $backup.location }}
{{- if and .Values.encryption.secretName (not $backup.keySecretName) }}
{{- fail "backups of an encrypted cluster need backup.keySecretName" }}
{{- end }}
{{- $labels := printf "%s\napp.kubernetes.io/component: backup" (include "dynamo.labels" .) }}
{{- $secrets := dict "backup" $backup.keySecretName }}
{{- if $tls.node }}
{{- $_ := set $secrets "tls" (required "continuous backup with TLS needs tls.adminSecretName" $tls.admin) }}
{{- end }}
# One pod archives, and the other stands by.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "dynamo.name" . }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: 2
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "dynamo.pod" . | nindent 6 }}
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # On SIGTERM it stores a last restore point.
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: archiver
          {{- include "dynamo.container" . | nindent 10 }}
          command:
            - dynamo
            - --seeds={{ include "dynamo.name" . }}.{{ include "dynamo.domain" . }}:7400
            {{- if $secrets.tls }}
            - --tls-ca=/etc/dynamo-tls/ca.crt
            - --tls-cert=/etc/dynamo-tls/tls.crt
            - --tls-key=/etc/dynamo-tls/tls.key
            {{- end }}
            {{- with .Values.region }}
            - --region={{ . }}
            {{- end }}
            - backup
            - schedule
            - {{ quote $backup.location }}
            - --continuous
            - {{ printf "--every=%s" ($backup.every | default "6h") | quote }}
            - {{ printf "--keep-for=%s" ($backup.keepFor | default "35d") | quote }}
            {{- with ternary $backup.trialEvery "1d" (hasKey $backup "trialEvery") }}
            - {{ printf "--trial-every=%s" . | quote }}
            {{- end }}
            {{- with $backup.fromRegions }}
            - {{ printf "--from-regions=%s" . | quote }}
            {{- end }}
            {{- if $backup.keySecretName }}
            - --key-file=/etc/dynamo-backup/keys
            {{- end }}
          {{- with $backup.awsSecretName }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          resources: {requests: {cpu: 250m, memory: 512Mi}}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /etc/dynamo-{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dynamo.name" . }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
