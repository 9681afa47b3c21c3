"""A sweep through a node's service may outlast the timeouts of all other requests."""

from typing import Any

import pytest

from dynamo.transactions.service.requests import Describe, Sweep
from dynamo.transactions.service.server import TransactionService
from dynamo_client import connect
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


async def test_only_a_sweep_is_given_more_than_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    serve, timeouts_ms = TransactionService.serve, {}

    async def record(self: TransactionService, caller: Any, request: Any, timeout_ms: float) -> Any:
        timeouts_ms[type(request)] = timeout_ms
        return await serve(self, caller, request, timeout_ms)

    monkeypatch.setattr(TransactionService, "serve", record)
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        await db.transactions.create_table("orders")
        db.transactions.use_nodes()
        await db.transactions.describe_table("orders")
        await db.transactions.sweep("orders")
    assert timeouts_ms[Describe] <= 600_000
    assert timeouts_ms[Sweep] > 86_400_000
