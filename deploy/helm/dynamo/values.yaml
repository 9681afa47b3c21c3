# docs/guide/deployment.md explains scaling, security and recovery.

# Change it with `helm upgrade`, which moves data off the pods that it removes. `kubectl scale` does not.
replicas: 3

# Build it from deploy/Dockerfile and push it to your registry.
image:
  repository: dynamo-kv
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

cluster:
  id: "" # default: derived from the namespace and the release name
  partitions: 256 # cannot be changed later
  # Set it once the cluster holds data. The pods then never found a cluster, even if every volume is lost.
  existing: false

# Sections of cluster.yml (docs/reference/configuration.md). Tables are created at the first start only.
tables: {}
timing: {}
limits: {}
nodeDefaults: {}
console: {}

storage:
  size: 10Gi
  storageClassName: null # default: the cluster's default class

# A node uses about one core. It reads through the page cache, so spare memory makes it faster.
resources:
  requests: {cpu: "1", memory: 1Gi}

placement:
  onePodPerHost: true
  zoneSpread: ScheduleAnyway # or DoNotSchedule, which needs zone labels on all hosts
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The chart only refers to Secrets, so that no key is stored in a Helm release.
tls:
  secretName: "" # ca.crt, tls.crt and tls.key of a node certificate for `*`; empty: no TLS
  adminSecretName: "" # the same files of an administrator's certificate, for the scale-down hook
  mode: required # optional while migrating
authorization: disabled # permissive or required; needs TLS
encryption:
  secretName: "" # `keys`: a key file; empty: no encryption at rest

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  clientSecretName: "" # with TLS: tls.crt and tls.key of any client certificate

clusterDomain: cluster.local
# For tracing: OTEL_EXPORTER_OTLP_ENDPOINT here, and nodeDefaults.tracing=true.
extraEnv: []
