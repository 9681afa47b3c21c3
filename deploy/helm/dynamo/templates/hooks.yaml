{{- $tls := include "dynamo.tls" . | fromJson }}
{{- $name := include "dynamo.name" . }}
{{- $isRepair := eq (int .Values.repairRevision) (int .Release.Revision) }}
{{- range $hook := ternary (list "scale-down") (list "check" "scale-down") $isRepair }}
{{- with $ }}
---
# Runs before the StatefulSet changes, while all its pods are still in place.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook }}
  labels: {{- include "dynamo.labels" . | nindent 4 }}
  annotations:
    {{- if eq $hook "check" }}
    # A rollback is not checked: it repairs a failed upgrade, and takes no values that could say so.
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    {{- else }}
    helm.sh/hook: pre-upgrade,pre-rollback
    {{- end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "dynamo.labels" . | nindent 8 }}
        app.kubernetes.io/component: {{ $hook }}
    spec:
      {{- include "dynamo.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ $hook }}
          {{- include "dynamo.container" . | nindent 10 }}
          command:
            - python
            - -c
            - |
              {{- .Files.Get "files/hooks.py" | nindent 14 }}
            - {{ $hook }}
            - {{ $name }}
            - {{ int .Values.replicas | quote }}
            - {{ $name }}.{{ include "dynamo.domain" . }}
            - {{ $name }}-peers.{{ include "dynamo.domain" . }}
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          env:
            - {name: DYNAMO_SEEDS, value: "{{ $name }}.{{ include "dynamo.domain" . }}:7400"}
      {{- if $tls.node }}
            - {name: TLS_MODE, value: {{ .Values.tls.mode }}}
            - {name: DYNAMO_TLS_CA, value: /etc/dynamo-tls/ca.crt}
            - {name: DYNAMO_TLS_CERT, value: /etc/dynamo-tls/tls.crt}
            - {name: DYNAMO_TLS_KEY, value: /etc/dynamo-tls/tls.key}
          volumeMounts:
            - {name: tls, mountPath: /etc/dynamo-tls, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: {{ required "TLS needs tls.adminSecretName, for the upgrade hooks" $tls.admin | quote }}
            defaultMode: 0440
            # Argo CD runs this hook before a first install too, when the Secret may not exist yet.
            optional: true
      {{- end }}
{{- end }}
{{- end }}
