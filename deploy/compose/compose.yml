# Three nodes on one machine; docs/operate/deployment.md. Ports are published on loopback only.
#
#   docker compose up --detach --wait
#   docker compose --profile backup up --detach
#   docker compose --profile monitoring up --detach

name: dynamo

x-dynamo: &dynamo
  image: dynamo-kv:0.11.0.dev0
  # n1 builds it. For an image from a registry, remove every `pull_policy`.
  pull_policy: never
  init: true
  restart: unless-stopped
  stop_grace_period: 1m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 65536, core: 0}

x-node: &node
  <<: *dynamo
  configs: [{source: cluster, target: /etc/dynamo/cluster.yml}]
  environment:
    # Only this machine and these containers reach the nodes. Use secure/compose.yml before you publish a port to others.
    DYNAMO_NODE_ALLOW_UNAUTHENTICATED: "1"
    # Once the cluster exists, this keeps empty nodes from founding a second one.
    # DYNAMO_NODE_JOIN: n1:7400,n2:7400,n3:7400
    # Docker restarts a container that exits, but not one that is unhealthy.
    DYNAMO_NODE_WATCHDOG_S: "120"
    OTEL_EXPORTER_OTLP_ENDPOINT: http://collector:4318
    # Only requests that their caller traces.
    OTEL_TRACES_SAMPLER: parentbased_always_off

x-monitoring: &monitoring
  profiles: [monitoring]
  restart: unless-stopped

services:
  n1:
    <<: *node
    # Only here: some Docker versions fail if several services build one tag.
    build: {context: ../.., dockerfile: deploy/Dockerfile}
    hostname: n1
    volumes: ["n1:/var/lib/dynamo"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7500:7500", "127.0.0.1:7600:7600"]
  n2:
    <<: *node
    hostname: n2
    volumes: ["n2:/var/lib/dynamo"]
    ports: ["127.0.0.1:7401:7400", "127.0.0.1:7501:7500", "127.0.0.1:7601:7600"]
  n3:
    <<: *node
    hostname: n3
    volumes: ["n3:/var/lib/dynamo"]
    ports: ["127.0.0.1:7402:7400", "127.0.0.1:7502:7500", "127.0.0.1:7602:7600"]

  # Continuous backup. To survive this machine, use s3://BUCKET/PREFIX and add AWS_ variables.
  archiver:
    <<: *dynamo
    profiles: [backup]
    depends_on: {n1: {condition: service_healthy}}
    command: [dynamo, backup, schedule, /var/lib/dynamo/backups, --continuous, --keep-for=35d, --trial-every=1d]
    environment:
      DYNAMO_SEEDS: n1:7400,n2:7400,n3:7400
      # A trial restore sorts the log here, because /tmp is in memory.
      TMPDIR: /var/lib/dynamo
    # The image's check is for nodes. `dynamo doctor` reports a stalled archive.
    healthcheck: {disable: true}
    volumes: ["backups:/var/lib/dynamo"]

  prometheus:
    <<: *monitoring
    image: prom/prometheus:v2.53.0
    volumes:
      - ../monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
  alertmanager:
    <<: *monitoring
    image: prom/alertmanager:v0.27.0
    volumes: ["../monitoring/alertmanager.yml:/etc/alertmanager/alertmanager.yml:ro"]
    ports: ["127.0.0.1:9093:9093"]
  grafana:
    <<: *monitoring
    image: grafana/grafana:11.2.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/dynamo.json
    volumes:
      - ../monitoring/grafana/datasources.yml:/etc/grafana/provisioning/datasources/dynamo.yml:ro
      - ../monitoring/grafana/providers.yml:/etc/grafana/provisioning/dashboards/dynamo.yml:ro
      - ../monitoring/grafana/dashboard.json:/etc/grafana/dashboards/dynamo.json:ro
    ports: ["127.0.0.1:3000:3000"]
  collector:
    <<: *monitoring
    image: otel/opentelemetry-collector:0.111.0
    volumes: ["../monitoring/collector.yml:/etc/otelcol/config.yaml:ro"]
    ports: ["127.0.0.1:4317:4317", "127.0.0.1:4318:4318"]
  jaeger:
    <<: *monitoring
    image: jaegertracing/all-in-one:1.62.0
    environment:
      COLLECTOR_OTLP_GRPC_HOST_PORT: 0.0.0.0:4317
      MEMORY_MAX_TRACES: "50000"
    ports: ["127.0.0.1:16686:16686"]

configs:
  cluster: {file: cluster.yml}

volumes:
  n1:
  n2:
  n3:
  backups:
  prometheus:
