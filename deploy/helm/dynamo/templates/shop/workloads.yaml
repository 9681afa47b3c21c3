{{- $shop := .Values.shop }}
{{- $known := .Files.Get "files/shop-services.yaml" | fromYaml }}
{{- range $key, $each := include "shop.workloads" . | fromJson }}
{{- $addresses := include "shop.addresses" $ | fromJson }}
{{- $secure := ne $.Values.tls.mode "disabled" }}
{{- range values $shop.credentials }}
{{- if eq $secure (empty .) }}{{ fail "set both of shop.credentials with TLS, and neither with tls.mode=disabled" }}{{ end }}
{{- end }}
{{- $stripe := $shop.stripe | default dict }}
{{- if ne (empty $stripe.publishableKey) (empty $stripe.secretName) }}{{ fail "set both of shop.stripe, or neither" }}{{ end }}
{{- $callsStripe := and $stripe.secretName (has "payment" $each.services) }}
{{- $stateful := list }}
{{- range $each.services }}{{ if has . $known.withTables }}{{ $stateful = append $stateful . }}{{ end }}{{ end }}
{{- $gate := include "shop.gate" (dict "name" $each.name "root" $) }}
{{- $container := include "dynamo.container" $ | fromYaml }}
{{- with $shop.imageTag }}{{ $_ := set $container "image" (printf "%s:%s" $.Values.image.repository .) }}{{ end }}
---
{{ include "shop.kind" $ }}
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  {{- if eq $shop.autoscaling.mode "fixed" }}
  replicas: {{ int $each.minReplicas }}
  {{- end }}
  selector:
    matchLabels: {{ toJson $each.labels }}
  minReadySeconds: 10
  {{- if eq $shop.rollout.strategy "rolling" }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}}
  {{- else }}
  progressDeadlineAbort: true
  strategy:
    {{- if eq $shop.rollout.strategy "canary" }}
    canary:
      maxUnavailable: 0
      steps:
        {{- range list 10 50 100 }}
        - setWeight: {{ . }}
        - analysis: {{- $gate | nindent 12 }}
        {{- end }}
    {{- else }}
    # The old pods stay until the gate has passed.
    blueGreen:
      activeService: {{ $each.name }}
      postPromotionAnalysis: {{- $gate | nindent 8 }}
    {{- end }}
  {{- end }}
  template:
    metadata:
      labels: {{ toJson $each.labels }}
    spec:
      {{- include "dynamo.pod" $ | nindent 6 }}
      terminationGracePeriodSeconds: 45
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ toJson $each.labels }}
        {{- end }}
      {{- if eq $key "vault" }}
      # The vault refuses a key that its group can read, and a Secret's files always allow that.
      initContainers:
        - name: copy-key
          {{- toYaml $container | nindent 10 }}
          command: [install, -m, "600", /etc/dynamo-vault/key, /run/dynamo-vault/key]
          resources: {{ toJson $each.resources }}
          volumeMounts:
            - {name: key-secret, mountPath: /etc/dynamo-vault, readOnly: true}
            - {name: key, mountPath: /run/dynamo-vault}
      {{- end }}
      containers:
        - name: shop
          {{- toYaml $container | nindent 10 }}
          command:
            - dynamo-shop
            {{- if $secure }}
            - --credentials=/etc/dynamo-shop
            {{- end }}
            - {{ $each.command }}
            - --host=0.0.0.0
            - --port={{ int $each.port }}
            - --metrics-port=7800
            {{- if eq $key "gateway" }}
            - --address={{ $addresses.config }}
            {{- else }}
            - --seeds={{ include "dynamo.name" $ }}.{{ include "dynamo.domain" $ }}:7400
            {{- end }}
            {{- if eq $key "vault" }}
            - --key-file=/run/dynamo-vault/key
            {{- else }}
            {{- range $service, $address := $addresses }}
            {{- if not (has $service $each.services) }}
            - --peer={{ $service }}={{ $address }}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- if eq $each.command "serve" }}
            {{- if or $shop.provider (not $stripe.publishableKey) }}
            - {{ required "the shop needs shop.provider or shop.stripe" $shop.provider | printf "--peer=provider=%s" | quote }}
            {{- end }}
            - {{ required "the shop needs shop.smtp" $shop.smtp | printf "--peer=smtp=%s" | quote }}
            {{- range $each.services }}
            - {{ . }}
            {{- end }}
            {{- end }}
            {{- range $each.args }}
            - {{ quote . }}
            {{- end }}
          env:
            # gRPC looks a name up again only when a connection ends, so new pods would get no calls.
            - {name: DYNAMO_SHOP_CONNECTION_AGE_S, value: "30"}
            - {name: OTEL_SERVICE_NAME, value: shop-{{ $key }}}
            {{- if not $secure }}
            - {name: DYNAMO_SHOP_ALLOW_UNAUTHENTICATED, value: "1"}
            {{- end }}
            {{- with $stripe.publishableKey }}
            - {name: DYNAMO_STRIPE_PUBLISHABLE_KEY, value: {{ quote . }}}
            {{- end }}
            {{- if $callsStripe }}
            - {name: DYNAMO_STRIPE_SECRET_KEY_FILE, value: /etc/dynamo-stripe/secret-key}
            - {name: DYNAMO_STRIPE_WEBHOOK_SECRET_FILE, value: /etc/dynamo-stripe/webhook-secret}
            {{- end }}
            {{- range concat $.Values.extraEnv ($each.env | default list) }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: api, containerPort: {{ int $each.port }}}
            - {name: metrics, containerPort: 7800}
          # The kubelet's gRPC probe cannot present a certificate. gRPC health would also withdraw
          # every pod, with its caches, whenever the store lacks a quorum.
          startupProbe: {tcpSocket: {port: api}, periodSeconds: 2, failureThreshold: 150}
          readinessProbe:
            {{- if eq $key "gateway" }}
            httpGet: {port: api, path: "/healthz?check=live"}
            {{- else }}
            tcpSocket: {port: api}
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe: {httpGet: {port: metrics, path: /metrics}, periodSeconds: 30, timeoutSeconds: 15}
          # Keep serving until the pod's address has left DNS and the load balancers.
          lifecycle:
            preStop: {exec: {command: [sleep, "15"]}}
          resources: {{ toJson $each.resources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $secure }}
            - {name: credentials, mountPath: /etc/dynamo-shop, readOnly: true}
            {{- end }}
            {{- if eq $key "vault" }}
            - {name: key, mountPath: /run/dynamo-vault, readOnly: true}
            {{- end }}
            {{- if $callsStripe }}
            - {name: stripe, mountPath: /etc/dynamo-stripe, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $callsStripe }}
        - name: stripe
          secret: {secretName: {{ quote $stripe.secretName }}, defaultMode: 0440}
        {{- end }}
        {{- if $secure }}
        - name: credentials
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ quote $shop.credentials.tlsSecretName }}
                  items:
                    - {key: ca.crt, path: tls/ca.crt}
                    {{- range $each.services }}
                    - {key: node.{{ . }}.crt, path: tls/node.{{ . }}.crt}
                    - {key: node.{{ . }}.key, path: tls/node.{{ . }}.key}
                    {{- end }}
              {{- if $stateful }}
              - secret:
                  name: {{ quote $shop.credentials.storeSecretName }}
                  items:
                    - {key: ca.crt, path: store/ca.crt}
                    {{- range $stateful }}
                    - {key: {{ . }}.key, path: store/{{ . }}.key}
                    {{- end }}
              {{- end }}
        {{- end }}
        {{- if eq $key "vault" }}
        - {name: key, emptyDir: {medium: Memory}}
        - name: key-secret
          secret:
            secretName: {{ required "the shop needs shop.vaultKeySecretName" $shop.vaultKeySecretName | quote }}
            defaultMode: 0440
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  {{- if ne $key "gateway" }}
  # Callers get every ready pod's address, and balance each call themselves.
  clusterIP: None
  {{- else }}
  ipFamilyPolicy: PreferDualStack
  {{- end }}
  selector: {{ toJson $each.labels }}
  ports:
    - {name: {{ ternary "http" "grpc" (eq $key "gateway") }}, port: {{ int $each.port }}, targetPort: api}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ toJson $each.labels }}
{{- end }}
