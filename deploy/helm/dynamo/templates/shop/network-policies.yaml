{{- $workloads := include "shop.workloads" . | fromJson }}
{{- $known := .Files.Get "files/shop-services.yaml" | fromYaml }}
{{- range $key, $each := $workloads }}
{{- $policy := $.Values.shop.networkPolicy }}
{{- if $policy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $each.name }}
  labels: {{ toJson $each.labels }}
spec:
  podSelector:
    matchLabels: {{ toJson $each.labels }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: api}]
      {{- if eq $key "gateway" }}
      from: {{ toJson $policy.gatewayClients }}
      {{- else if eq $key "vault" }}
      from:
        {{- range $workloads }}
        {{- $calls := false }}
        {{- range .services }}{{ $calls = or $calls (has . $known.vaultCallers) }}{{ end }}
        {{- if $calls }}
        - podSelector: {matchLabels: {{ toJson .labels }}}
        {{- end }}
        {{- end }}
      {{- else }}
      from:
        - podSelector: {matchLabels: {{ include "shop.labels" $ | fromYaml | toJson }}}
        {{- range $policy.serviceClients }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
    {{- with $policy.scrapers }}
    - ports: [{port: metrics}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
