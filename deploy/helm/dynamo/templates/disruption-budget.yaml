# A rebuilding pod is not ready, so it blocks the eviction of another.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dynamo.name" . }}
  labels: {{- include "dynamo.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dynamo.nodeLabels" . | nindent 6 }}
