# See docs/operate/deployment.md for scaling, and docs/reference/deployment.md for security and recovery.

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
  partitions: 256 # up to 4096; cannot be changed later
  # Set it once the cluster holds data. The pods then never found a cluster, even if every volume is lost.
  existing: false
  foundingLimits: null # optional once `limits` have changed; see docs/reference/operations.md

# One release per region; see values-regions.yaml. `region` is this release's, and `regions` lists all.
region: ""
regions: []

# Sections of cluster.yml (docs/reference/configuration.md). Tables are created at the first start only.
tables: {}
timing: {}
limits: {}
nodeDefaults: {}
console: {}

# How long a pod that is to stop waits until that is safe (`dynamo doctor --can-stop`). 0 turns the check off.
safeStopWaitSeconds: 600
# An upgrade is refused while a pod cannot be stopped safely, except the one that creates this revision of the release.
repairRevision: 0

storage:
  size: 10Gi
  storageClassName: null # default: the cluster's default class

# A node uses one core, or one for each worker: `nodeDefaults: {workers: 8}`. `auto` follows the CPU and memory
# limits, or without them takes the whole host. Request 1 CPU and 512Mi for each.
# It reads through the page cache, so spare memory makes it faster.
resources:
  requests: {cpu: "1", memory: 1Gi}

placement:
  onePodPerHost: true # false: pods may share a host, and replicas are spread over the hosts
  zoneSpread: ScheduleAnyway # or DoNotSchedule, which needs zone labels on all hosts
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# No key is stored in the Helm release. Without `secretName`, a hook creates the Secrets RELEASE-tls-*.
tls:
  # required: clients must authenticate. With `disabled`, and with `optional` (for migrating), anyone
  # who reaches a pod can read and drop every table.
  mode: required
  secretName: "" # your own ca.crt, tls.crt and tls.key of a node certificate for `*`
  adminSecretName: "" # with secretName: the same files of an administrator's certificate, for the hooks
authorization: disabled # any certificate may do everything; permissive or required add users and roles
encryption:
  secretName: "" # `keys`: a key file; empty: no encryption at rest

# Continuous backup, for `dynamo restore --at`.
backup:
  location: "" # s3://BUCKET/PREFIX; empty: none. With regions, each release needs its own.
  fromRegions: "" # whose tables to copy: names or `all`; default: this release's region
  every: 6h
  keepFor: 35d
  trialEvery: 1d # a trial restore, which needs room for the log in the pod's /tmp; empty: none
  keySecretName: "" # `keys`: a key file; required if the cluster is encrypted
  awsSecretName: "" # AWS_ variables; or a service account that has access
  serviceAccountName: ""

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  clientSecretName: "" # with tls.secretName: tls.crt and tls.key of any client certificate

clusterDomain: cluster.local
# For tracing: OTEL_EXPORTER_OTLP_ENDPOINT here, and nodeDefaults.tracing=true.
extraEnv: []

# The DynamoDB API, as the service RELEASE-dynamodb; see docs/extensions/dynamodb.md. It needs authorization.
dynamodb:
  enabled: false
  replicas: 2
  drainSeconds: 15 # how long a stopping pod keeps serving, while load balancers drop it
  httpsSecretName: "" # tls.crt and tls.key for the name that clients use
  allowHttp: false # instead, behind a proxy that terminates TLS
  backups:
    location: "" # s3://BUCKET/PREFIX; empty: no backups or point-in-time recovery. One per region.
    keySecretName: "" # `keys`: a key file. Keep a copy: the backups are lost without it.
  allowBuckets: [] # BUCKET or BUCKET/PREFIX, for exports and imports
  awsSecretName: "" # AWS_ variables: the endpoint and credentials for S3
  serviceAccountName: "" # or an account with a workload identity
  args: [] # further options of `dynamo-ddb serve`
  resources:
    requests: {cpu: "1", memory: 512Mi}

# The shop on this cluster; see docs/shop/operations.md.
shop:
  enabled: false
  imageTag: "" # default: image.tag. Changing it does not restart the store.
  provider: "" # HOST:PORT of the payment provider; optional with Stripe
  stripe:
    publishableKey: "" # turns Stripe on
    secretName: "" # `secret-key` and `webhook-secret`; only the payment service's pods get them
  smtp: "" # HOST:PORT of the mail server
  vaultKeySecretName: "" # `key`: 64 hex digits. Back it up: the cards are lost without it.
  # The directories that `dynamo-shop credentials` writes. Needed unless tls.mode is disabled.
  credentials:
    tlsSecretName: "" # DIR/tls, without ca.key
    storeSecretName: "" # DIR/store

  # One process per pod. Services of one workload call each other without the network.
  # A workload may override `minReplicas`, `maxReplicas` and `resources`, and add `args` and `env`.
  workloads:
    gateway: {}
    vault: {}
    accounts:
      services: [session, user, wishlist]
    browsing:
      services: [catalog, search, review, media, recommendation, clickstream, experiment, ads]
    purchases:
      services: [cart, checkout, pricing, fraud, currency, inventory, payment, order, warehouse, shipping, email, events, config]
    office:
      services: [seller, notification, replenishment, analytics, hipstershop]
  minReplicas: 2
  maxReplicas: 20
  resources:
    requests: {cpu: "1", memory: 768Mi}

  autoscaling:
    mode: hpa # hpa, keda, or fixed at minReplicas
    cpuPercent: 70
    memoryPercent: 80
    requestsPerPod: 1000 # per second
    # For hpa: the pod metric under which prometheus-adapter serves rate(shop_call_seconds_count).
    # An HPA never scales in while one of its metrics is missing, so set "" without the adapter.
    requestsMetric: shop_calls_per_second
    # For keda: scale out before a known peak, such as
    # {start: "30 7 * * 5", end: "0 23 * * 5", timezone: UTC, replicas: 10}
    schedules: []

  rollout:
    strategy: rolling # canary and blueGreen need Argo Rollouts
    errorShareMax: 0.01
    slowShareMax: 0.01 # of calls, slower than 500 ms
  prometheus: "" # URL, for keda, canary and blueGreen; these also need podMonitor.enabled

  networkPolicy:
    enabled: true
    # NetworkPolicy peers besides the shop's own pods.
    gatewayClients: [] # empty: anyone
    serviceClients: [] # the provider's callbacks, and operators' commands
    scrapers:
      - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
