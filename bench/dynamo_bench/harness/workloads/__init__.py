"""The names of the workloads, and the synthetic ones' streams of operations."""

from typing import Literal

Workload = Literal[
    "put",
    "get",
    "mixed",
    "ycsb-a",
    "ycsb-b",
    "ycsb-c",
    "ycsb-d",
    "ycsb-e",
    "ycsb-f",
    "cart",
    "session",
    "catalog",
    "trace",
    "replay",
]
"""Defined in `dynamo_bench.harness.workloads.mixes`."""
Distribution = Literal["zipfian", "latest", "uniform", "hotspot", "sequential", "exponential"]
