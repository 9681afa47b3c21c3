apiVersion: 1
providers:
  - name: dynamo
    type: file
    options: {path: /etc/grafana/dashboards}
