"""Logs, Prometheus metrics, traces, the health check, and the data for `doctor` and `load`."""
