"""Read `cluster.yml`, and compare it with a running cluster. The nodes and the CLI share this."""
