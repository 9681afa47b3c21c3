{{- $tls := include "dynamo.tls" . | fromJson }}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such section. */}}
{{- $api := .Values.dynamodb | default dict }}
{{- if $api.enabled }}
{{- if or (eq .Values.authorization "disabled") (not $tls.admin) }}
{{- fail "the DynamoDB API needs authorization and tls.adminSecretName" }}
{{- end }}
{{- if not (or $api.httpsSecretName $api.allowHttp) }}
{{- fail "the DynamoDB API needs dynamodb.httpsSecretName, or dynamodb.allowHttp behind a TLS proxy" }}
{{- end }}
{{- $name := printf "%s-dynamodb" (include "dynamo.name" .) }}
{{- $labels := printf "%s\napp.kubernetes.io/component: dynamodb" (include "dynamo.labels" .) }}
{{- $scheme := ternary "HTTPS" "HTTP" (not (empty $api.httpsSecretName)) }}
{{- $backups := $api.backups | default dict }}
{{- if and $backups.location .Values.encryption.secretName (not $backups.keySecretName) }}
{{- fail "backups of an encrypted cluster need dynamodb.backups.keySecretName" }}
{{- end }}
{{- $drain := int (ternary $api.drainSeconds 15 (hasKey $api "drainSeconds")) }}
{{- $secrets := dict "tls" $tls.admin "https" $api.httpsSecretName "backup" $backups.keySecretName }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ int ($api.replicas | default 2) }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "dynamo.pod" . | nindent 6 }}
      {{- with $api.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ add 60 $drain }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
        {{- end }}
      containers:
        - name: gateway
          {{- include "dynamo.container" . | nindent 10 }}
          command:
            - dynamo-ddb
            - serve
            - --host=0.0.0.0
            - --seeds={{ include "dynamo.name" . }}.{{ include "dynamo.domain" . }}:7400
            - --tls-ca=/etc/dynamo-tls/ca.crt
            - --tls-cert=/etc/dynamo-tls/tls.crt
            - --tls-key=/etc/dynamo-tls/tls.key
            - {{ ternary "--allow-http" "--https-cert=/etc/dynamo-https/tls.crt" (empty $api.httpsSecretName) }}
            {{- with .Values.region }}
            - --regions={{ . }}
            {{- end }}
            {{- with $backups.location }}
            - {{ printf "--backup-location=%s" . | quote }}
            {{- end }}
            {{- if $backups.keySecretName }}
            - --backup-key-file=/etc/dynamo-backup/keys
            {{- end }}
            {{- range $api.allowBuckets }}
            - {{ printf "--allow-bucket=%s" . | quote }}
            {{- end }}
            {{- range $api.args }}
            - {{ quote . }}
            {{- end }}
          {{- with $api.awsSecretName }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: dynamodb, containerPort: 8000}
          readinessProbe:
            httpGet: {port: dynamodb, path: /health, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {port: dynamodb, path: "/health?check=live", scheme: {{ $scheme }}}
            periodSeconds: 15
            timeoutSeconds: 12
            failureThreshold: 8
          {{- if $drain }}
          # Keep serving until the pod's address has left the Service. SIGTERM then lets requests finish.
          lifecycle:
            preStop: {exec: {command: [sleep, {{ quote $drain }}]}}
          {{- end }}
          resources: {{ toJson ($api.resources | default dict) }}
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
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: dynamodb, port: 8000, targetPort: dynamodb}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- end }}
