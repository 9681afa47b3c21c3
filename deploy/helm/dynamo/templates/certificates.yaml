{{- $tls := include "dynamo.tls" . | fromJson }}
{{- $cluster := include "dynamo.name" . }}
{{- /* Pods that require TLS cannot talk to those without it, so the rollout would split the cluster. */}}
{{- $running := dig "data" "cluster.yml" "" (lookup "v1" "ConfigMap" .Release.Namespace $cluster) }}
{{- if and $tls.isGenerated (eq .Values.tls.mode "required") $running (not (contains "\n  tls: {mode: " $running)) }}
{{- fail "this release runs without TLS; set tls.mode=optional to begin the move to TLS, or tls.mode=disabled if you trust everyone on the network" }}
{{- end }}
{{- if $tls.isGenerated }}
{{- if .Values.regions }}
{{- fail "regions need certificates from one CA; set tls.secretName" }}
{{- end }}
{{- $name := printf "%s-tls" $cluster }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $labels := include "dynamo.labels" . | fromYaml }}
{{- $account := dict "name" $name "labels" $labels "annotations" (merge (dict "helm.sh/hook-weight" "-3") $hook) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $account }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ toJson $account }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
    resourceNames: [{{ $name }}-ca, {{ $name }}-node, {{ $name }}-root, {{ $name }}-prometheus]
  # Kubernetes cannot limit `create` by name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ toJson $account }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
# Runs before the other hooks, which need the administrator's certificate.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
  annotations: {{ toJson (merge (dict "helm.sh/hook-weight" "-2") $hook) }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{ toJson (merge (dict "app.kubernetes.io/component" "certificates") $labels) }}
    spec:
      {{- include "dynamo.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: certificates
          {{- include "dynamo.container" . | nindent 10 }}
          command:
            - python
            - -c
            - |
              {{- .Files.Get "files/certificates.py" | nindent 14 }}
            - /etc/dynamo-account
            - {{ quote .Release.Namespace }}
            - {{ $name }}
            - {{ $cluster }}
            - {{ $cluster }}.{{ .Release.Namespace }}
            - {{ $cluster }}.{{ .Release.Namespace }}.svc
            - {{ $cluster }}.{{ include "dynamo.domain" . }}
            - "*.{{ $cluster }}-peers.{{ include "dynamo.domain" . }}"
            - localhost
          resources: {requests: {cpu: 100m, memory: 128Mi}}
          volumeMounts:
            - {name: account, mountPath: /etc/dynamo-account, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
{{- end }}
