"""Raises the product's default timeouts in this process, so that a loaded machine trips none.

A test of a timeout passes its own value.
"""

import math
from collections.abc import Callable
from dataclasses import replace

import pytest

from dynamo.config import PRESETS
from dynamo.toolkit.health import reports
from dynamo_client import Database, connect, security, sync
from dynamo_client._cluster import calls, discovery, resumption
from dynamo_client.cli import app
from dynamo_node.api import service
from dynamo_node.api.grpc import calls as grpc_calls
from dynamo_node.local import cluster

TIMEOUT_MS = 20_000
TIMING = replace(
    PRESETS["test"],
    request_timeout_ms=TIMEOUT_MS,
    handshake_timeout_ms=TIMEOUT_MS,
    idle_timeout_ms=TIMEOUT_MS,
    patience_ms_min=TIMEOUT_MS,
    patience_ms_max=TIMEOUT_MS,
)
"""The timing of a LocalCluster, whose nodes notice a stopped peer by its closed links."""


def raise_default_timeouts(patch: pytest.MonkeyPatch) -> None:
    """Cover the clients, the `dynamo` command, LocalCluster and gRPC calls without a deadline."""
    for function in (connect, sync.connect):
        _raise_default(patch, function, "timeout_ms")
        _raise_default(patch, function, "connect_timeout_ms")
    for database in (Database, sync.Database):
        for method in (database.create_table, database.alter_table, database.drop_table):
            _raise_default(patch, method, "timeout_ms")
    _raise_default(patch, Database.change_members, "timeout_ms")
    patch.setattr(resumption, "LONG_PAUSE_MS", TIMEOUT_MS)
    patch.setattr(discovery, "DIAL_DELAYS", TIMEOUT_MS)
    patch.setattr(security, "TIMEOUT_MS", TIMEOUT_MS)
    patch.setattr(app.info, "context_settings", {"default_map": {"timeout_ms": TIMEOUT_MS}})
    patch.setattr(cluster, "PRESETS", {**PRESETS, "test": TIMING})
    patch.setattr(grpc_calls, "choose_timeout_ms", _choose_timeout_ms)
    for name in ("DISK_HUNG_S", "DISK_SLOW_S", "STUTTER_SHARE", "LOSSY_SHARE"):
        patch.setattr(reports, name, math.inf)


def delay_failover(patch: pytest.MonkeyPatch) -> None:
    """Keep a client from sending a request to a second coordinator when the first is slow."""
    for name in ("FAILOVER_MS_MIN", "FAILOVER_MS_MAX"):
        patch.setattr(calls, name, float(TIMEOUT_MS))


def _raise_default(patch: pytest.MonkeyPatch, function: Callable[..., object], name: str) -> None:
    assert name in function.__kwdefaults__
    patch.setitem(function.__kwdefaults__, name, TIMEOUT_MS)


def _choose_timeout_ms(remaining_s: float | None, default_ms: int) -> int:
    return service.choose_timeout_ms(remaining_s, max(default_ms, TIMEOUT_MS))
