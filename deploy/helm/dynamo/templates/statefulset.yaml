{{- $tls := include "dynamo.tls" . | fromJson }}
{{- $name := include "dynamo.name" . }}
{{- $scheme := ternary "https" "http" (not (empty $tls.node)) }}
{{- /* `helm upgrade --reuse-values` from an older chart lacks this value. */}}
{{- $wait := int (ternary .Values.safeStopWaitSeconds 600 (hasKey .Values "safeStopWaitSeconds")) }}
{{- /* The pods refuse to found a larger cluster, but one of an earlier release may be larger. */}}
{{- if and .Release.IsInstall (not .Values.cluster.existing) }}
{{- $nodes := 0 }}
{{- range .Values.regions }}
{{- $nodes = add $nodes (int .replicas) }}
{{- end }}
{{- $remedy := "use fewer, or set cluster.existing=true if the cluster exists" }}
{{- if gt (int .Values.cluster.partitions) 4096 }}
{{- fail (printf "a new cluster may have up to 4096 partitions, not %d; %s" (int .Values.cluster.partitions) $remedy) }}
{{- else if gt $nodes 100 }}
{{- fail (printf "a new cluster may have up to 100 nodes, not %d; %s" $nodes $remedy) }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dynamo.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-peers
  # Founding needs all pods at once. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "dynamo.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dynamo.nodeLabels" . | nindent 8 }}
      annotations:
        checksum/settings: {{ include "dynamo.settings" . | sha256sum | quote }}
    spec:
      {{- include "dynamo.pod" . | nindent 6 }}
      priorityClassName: {{ .Values.placement.priorityClassName | quote }}
      terminationGracePeriodSeconds: {{ add 60 $wait }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.placement.zoneSpread }}
          labelSelector:
            matchLabels: {{- include "dynamo.nodeLabels" . | nindent 14 }}
      {{- if not .Values.placement.onePodPerHost }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dynamo.nodeLabels" . | nindent 14 }}
      {{- else }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dynamo.nodeLabels" . | nindent 18 }}
      {{- end }}
      containers:
        - name: node
          {{- include "dynamo.container" . | nindent 10 }}
          command:
            - dynamo-node
            - run
            - --auto
            - --config=/etc/dynamo/cluster.yml
            - --name=$(POD_NAME)
            - --zone=$(POD_ZONE)
            - --data=/var/lib/dynamo/data
            {{- if .Values.cluster.existing }}
            - --join={{ $name }}.{{ include "dynamo.domain" . }}:7400
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Kubernetes 1.35 and later copy this label from the host. Otherwise it is empty.
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- if not .Values.placement.onePodPerHost }}
            # Otherwise each pod is a host of its own, which stays true when it is rescheduled.
            - name: DYNAMO_NODE_HOST
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- if ne .Values.tls.mode "required" }}
            - {name: DYNAMO_NODE_ALLOW_UNAUTHENTICATED, value: "1"}
            {{- end }}
            {{- if $tls.isGenerated }}
            # For `kubectl exec POD -- dynamo …`. The node's own key already gives access to everything.
            - {name: DYNAMO_TLS_CA, value: /etc/dynamo-admin/ca.crt}
            - {name: DYNAMO_TLS_CERT, value: /etc/dynamo-admin/tls.crt}
            - {name: DYNAMO_TLS_KEY, value: /etc/dynamo-admin/tls.key}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: native, containerPort: 7400}
            - {name: grpc, containerPort: 7500}
            - {name: http, containerPort: 7600}
          # The HTTP port opens once the log is replayed and the node has found its cluster.
          startupProbe:
            tcpSocket: {port: http}
            periodSeconds: 5
            failureThreshold: 720
            terminationGracePeriodSeconds: 10
          readinessProbe:
            httpGet: {port: http, path: "/health?check=local", scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
          # Any response shows that the process is alive.
          livenessProbe:
            exec: {command: [curl, -sk, --max-time, "10", "{{ $scheme }}://127.0.0.1:7600/health?check=live"]}
            periodSeconds: 15
            timeoutSeconds: 12
            failureThreshold: 8
            # A hung node ignores SIGTERM, and would otherwise get the pod's whole grace period.
            terminationGracePeriodSeconds: 10
          {{- if $wait }}
          # Kubernetes stops the pod once this ends, whatever its result.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    exec dynamo --seeds {{ $name }}.{{ include "dynamo.domain" . }}:7400
                    {{- if $tls.node }}
                    --tls-ca /etc/dynamo-tls/ca.crt --tls-cert /etc/dynamo-tls/tls.crt --tls-key /etc/dynamo-tls/tls.key
                    {{- end }}
                    doctor --can-stop "$POD_NAME" --wait-s {{ $wait }}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dynamo}
            - {name: config, mountPath: /etc/dynamo, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $tls.node }}
            - {name: tls, mountPath: /etc/dynamo-tls, readOnly: true}
            {{- end }}
            {{- if $tls.isGenerated }}
            - {name: admin, mountPath: /etc/dynamo-admin, readOnly: true}
            {{- end }}
            {{- if .Values.encryption.secretName }}
            - {name: encryption, mountPath: /etc/dynamo-encryption, readOnly: true}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: tmp, emptyDir: {}}
        {{- with $tls.node }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- if $tls.isGenerated }}
        - {name: admin, secret: {secretName: {{ $tls.admin }}, defaultMode: 0440, optional: true}}
        {{- end }}
        {{- with .Values.encryption.secretName }}
        - {name: encryption, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- if kindIs "string" .Values.storage.storageClassName }}
        storageClassName: {{ quote .Values.storage.storageClassName }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
