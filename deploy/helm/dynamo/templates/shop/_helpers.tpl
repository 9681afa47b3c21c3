{{/* The shop's workloads by key, with their defaults applied, as JSON. Empty if the shop is off. */}}
{{- define "shop.workloads" -}}
{{- $shop := .Values.shop | default dict }}
{{- $all := dict }}
{{- if $shop.enabled }}
{{- range $key, $own := $shop.workloads }}
{{- $each := merge (deepCopy $own) (pick $shop "minReplicas" "maxReplicas") }}
{{- $_ := set $each "resources" ($own.resources | default $shop.resources) }}
{{- $_ = set $each "name" (printf "%s-%s" (include "shop.name" $) $key) }}
{{- $_ = set $each "port" (get (dict "gateway" 7910 "vault" 7901) $key | default 7900) }}
{{- $_ = set $each "command" (ternary $key "serve" (has $key (list "gateway" "vault"))) }}
{{- if eq (eq $each.command "serve") (empty $own.services) }}
{{- fail (printf "shop.workloads.%s: every workload except gateway and vault lists services, and those two do not" $key) }}
{{- end }}
{{- $_ = set $each "services" ($own.services | default (list $key)) }}
{{- $_ = set $each "labels" (merge (dict "app.kubernetes.io/component" $key) (include "shop.labels" $ | fromYaml)) }}
{{- $_ = set $all $key $each }}
{{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* Leaves room for a workload's key and a suffix. */}}
{{- define "shop.name" -}}
{{ include "dynamo.release" . | trunc 35 | trimSuffix "-" }}-shop
{{- end }}

{{- define "shop.labels" -}}
app.kubernetes.io/name: dynamo-shop
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* HOST:PORT by service name, as JSON. */}}
{{- define "shop.addresses" -}}
{{- $known := .Files.Get "files/shop-services.yaml" | fromYaml }}
{{- $names := concat $known.withTables $known.withoutTables (list "gateway") }}
{{- $addresses := dict }}
{{- range $key, $each := include "shop.workloads" . | fromJson }}
{{- range $each.services }}
{{- if not (has . $names) }}{{ fail (printf "shop.workloads.%s has the unknown service %s" $key .) }}{{ end }}
{{- if hasKey $addresses . }}{{ fail (printf "the service %s is in two of shop.workloads; keep one" .) }}{{ end }}
{{- $_ := set $addresses . (printf "%s.%s:%d" $each.name (include "dynamo.domain" $) (int $each.port)) }}
{{- end }}
{{- end }}
{{- range $names }}
{{- if not (hasKey $addresses .) }}{{ fail (printf "the service %s is in none of shop.workloads; add it to one" .) }}{{ end }}
{{- end }}
{{- toJson (omit $addresses "gateway") }}
{{- end }}

{{- define "shop.prometheus" -}}
{{- if not .Values.podMonitor.enabled }}{{ fail "keda, canary and blueGreen need podMonitor.enabled" }}{{ end -}}
{{ required "keda, canary and blueGreen need shop.prometheus" .Values.shop.prometheus | quote }}
{{- end }}

{{- define "shop.kind" -}}
{{- if eq .Values.shop.rollout.strategy "rolling" -}}
apiVersion: apps/v1
kind: Deployment
{{- else -}}
apiVersion: argoproj.io/v1alpha1
kind: Rollout
{{- end }}
{{- end }}

{{/* Takes a workload's name and the chart's root. */}}
{{- define "shop.gate" -}}
templates: [{templateName: {{ include "shop.name" .root }}}]
args:
  - {name: workload, value: {{ .name }}}
  - {name: hash, valueFrom: {podTemplateHashValue: Latest}}
{{- end }}
