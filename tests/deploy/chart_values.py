"""Helm values that turn on the optional parts of the chart."""

EVERYTHING = {
    "replicas": 5,
    "cluster": {"id": "1234567890123456", "existing": True},
    "tables": {"cart": {"n": 3, "ttl": "30d"}},
    "timing": {"preset": "wan"},
    "nodeDefaults": {"limits": {"memory_table_bytes_max": 268435456}},
    "storage": {"storageClassName": "fast"},
    "placement": {"onePodPerHost": False, "tolerations": [{"operator": "Exists"}]},
    "tls": {"secretName": "node", "adminSecretName": "root"},
    "authorization": "required",
    "encryption": {"secretName": "keys"},
    "podMonitor": {"enabled": True, "clientSecretName": "prometheus", "labels": {"team": "a"}},
    "backup": {"location": "s3://acme/dynamo", "keySecretName": "keys", "awsSecretName": "aws"},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "dynamodb": {
        "enabled": True,
        "httpsSecretName": "gateway",
        "backups": {"location": "s3://backups/prod", "keySecretName": "backup-keys"},
        "allowBuckets": ["exports", "imports/incoming"],
        "awsSecretName": "s3",
    },
}
PLAIN = {
    "enabled": True,
    "provider": "provider.example:7902",
    "smtp": "mail.example:587",
    "vaultKeySecretName": "vault",
}
PLAINTEXT = {"tls": {"mode": "disabled"}}
SCHEDULE = {"start": "30 7 * * 5", "end": "0 23 * * 5", "timezone": "UTC", "replicas": 10}
SECURE = {
    "tls": {"secretName": "node", "adminSecretName": "root"},
    "podMonitor": {"enabled": True, "clientSecretName": "prometheus"},
    "shop": PLAIN
    | {
        "credentials": {"tlsSecretName": "shop-tls", "storeSecretName": "shop-store"},
        "prometheus": "http://prometheus.example:9090",
    },
}
