"""Benchmarks, quorum tuning and chaos tests for dynamo-kv."""
