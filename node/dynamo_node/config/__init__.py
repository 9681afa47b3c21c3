"""Read and write `cluster.yml`."""
