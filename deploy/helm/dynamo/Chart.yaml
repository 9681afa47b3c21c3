apiVersion: v2
name: dynamo
description: A dynamo-kv cluster
type: application
version: 0.11.0-dev0
appVersion: "0.11.0.dev0"
kubeVersion: ">=1.27.0-0"
