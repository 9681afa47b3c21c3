"""Load, latency and chaos tests for the example shop."""
