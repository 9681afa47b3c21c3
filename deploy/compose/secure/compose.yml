# Adds TLS, authorization and encryption at rest. From the parent directory:
#
#   docker compose -f compose.yml -f secure/compose.yml up --detach --wait
#
# All nodes share one volume of secrets, including the CA's key, which suits one machine only.

x-node: &node
  depends_on: {secrets: {condition: service_completed_successfully}}
  volumes: ["secrets:/var/lib/dynamo-secrets:ro"]
  environment:
    DYNAMO_NODE_ALLOW_UNAUTHENTICATED: "0"
    # For `docker compose exec n1 dynamo …`.
    DYNAMO_TLS_CA: /var/lib/dynamo-secrets/certs/ca.crt
    DYNAMO_TLS_CERT: /var/lib/dynamo-secrets/certs/client.root.crt

services:
  # Every node of ../compose.yml needs a line here, and one in secure/cluster.yml.
  n1: *node
  n2: *node
  n3: *node

  archiver:
    volumes: ["secrets:/var/lib/dynamo-secrets:ro"]
    environment:
      DYNAMO_TLS_CA: /var/lib/dynamo-secrets/certs/ca.crt
      DYNAMO_TLS_CERT: /var/lib/dynamo-secrets/certs/client.root.crt
      # Keep a copy of this file: the backups are lost without it.
      DYNAMO_BACKUP_KEY_FILE: /var/lib/dynamo-secrets/keys

  # Creates what is missing, renews expiring certificates, and gives Prometheus a certificate that has
  # no role.
  secrets:
    image: dynamo-kv:0.11.0.dev0
    pull_policy: never
    network_mode: none
    healthcheck: {disable: true}
    configs: [{source: cluster, target: /etc/dynamo/cluster.yml}]
    volumes: ["secrets:/var/lib/dynamo-secrets", "scraper:/var/lib/dynamo"]
    command:
      - sh
      - -ec
      - |
        cd /var/lib/dynamo-secrets
        dynamo-node certs init --config /etc/dynamo/cluster.yml
        test -e keys || dynamo-node keys create keys
        dynamo-node certs create-client prometheus --force
        chmod 0755 /var/lib/dynamo
        install -m 0644 certs/ca.crt certs/client.prometheus.* /var/lib/dynamo

  prometheus:
    volumes:
      - ./secure/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - scraper:/etc/dynamo-scraper:ro

configs:
  cluster: {file: secure/cluster.yml}

volumes:
  secrets:
  scraper:
