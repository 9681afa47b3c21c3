# Adds the DynamoDB API to the secured cluster, with encrypted backups in a volume of their own:
#
#   docker compose -f compose.yml -f secure/compose.yml -f dynamodb/compose.yml up --detach --wait
#
# For backups that survive this machine, set the location to s3://BUCKET/PREFIX and add AWS_ variables.

services:
  dynamodb:
    image: dynamo-kv:0.11.0.dev0
    pull_policy: never
    init: true
    restart: unless-stopped
    stop_grace_period: 1m
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits: {nofile: 65536, core: 0}
    depends_on: {n1: {condition: service_healthy}}
    # Plain HTTP, because the port is published on loopback only.
    command: [dynamo-ddb, serve, --host, 0.0.0.0, --allow-http]
    environment:
      DYNAMO_SEEDS: n1:7400,n2:7400,n3:7400
      DYNAMO_TLS_CA: /var/lib/dynamo-secrets/certs/ca.crt
      DYNAMO_TLS_CERT: /var/lib/dynamo-secrets/certs/client.root.crt
      DYNAMO_BACKUP_LOCATION: /var/lib/dynamo/backups
      DYNAMO_BACKUP_KEY_FILE: /var/lib/dynamo-secrets/keys
      # Places for exports and imports, separated by spaces.
      DYNAMO_ALLOW_BUCKETS: ""
    healthcheck: {test: [CMD, curl, -fs, "http://127.0.0.1:8000/health"]}
    volumes: ["secrets:/var/lib/dynamo-secrets:ro", "dynamodb-backups:/var/lib/dynamo"]
    ports: ["127.0.0.1:8000:8000"]

volumes:
  dynamodb-backups:
