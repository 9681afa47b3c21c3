"""A node or a client of the region drill, with the bugs that DRILL_MUTATIONS names.

Run it as `python -m mutations.region_drill ARGUMENTS`. A drill is slow, so each run has several
bugs that affect different tables.
"""

import os
import sys
import time
from contextlib import ExitStack
from typing import Any

from dynamo.records import record
from dynamo.regions.watermark import WatermarkService
from dynamo_bench.chaos.regions import checks, client
from dynamo_bench.chaos.transactions import checks as transaction_checks
from dynamo_client import StrongTable, Table, Transactions
from dynamo_client._cluster.regions import Regions
from dynamo_client.documents import Counter
from dynamo_node.cli import main
from mutations.mutation import Mutation, apply_mutation
from mutations.transactions import CASES

VARIABLE = "DRILL_MUTATIONS"

_add, _put, _rank, _status = Counter.add, StrongTable.put, Regions.rank, WatermarkService.status
_write, _keep_latest = Transactions.write, record._keep_latest


def keep_first(values: list[record.Value], retired: Any) -> list[record.Value]:
    """Only for the load's own values, which end in dots: a change log's rows are lww too."""
    if any((value.payload or b"").endswith(b"....") for value in values):
        return values[:1]
    return _keep_latest(values, retired)


async def add_twice(self: Counter, amount: int = 1) -> None:
    await _add(self, amount)
    await _add(self, amount)


async def skip_delete(self: Table, key: bytes, context: bytes) -> bytes:
    return context


async def put_blindly(self: StrongTable, key: str, value: Any, **_: Any) -> int:
    return await _put(self, key, value)


async def update_blindly(self: StrongTable, key: str, fn: Any) -> None:
    await _put(self, key, fn((await self.get(key)).get()))


async def drop_token(self: Transactions, actions: Any, **_: Any) -> Any:
    return await _write(self, actions)


def report_no_lag(self: WatermarkService, now_ms: float) -> dict[str, Any]:
    current = {"lag_ms": 0, "watermark_ms": int(time.time() * 1000)}
    return {"regions": {n: each | current for n, each in _status(self, now_ms)["regions"].items()}}


MUTATIONS = {
    "lww keeps its own": (
        {checks.CONVERGED},
        Mutation("Replicas choose different winners.", ((record, "_keep_latest", keep_first),)),
    ),
    "delete is skipped": (
        {checks.NOT_RESURRECTED},
        Mutation("A deleted value stays.", ((Table, "delete", skip_delete),)),
    ),
    "increment is repeated": (
        {checks.COUNTED_ONCE},
        Mutation("A retry has a new operation id.", ((Counter, "add", add_twice),)),
    ),
    "versions are ignored": (
        {checks.LINEARIZABLE, checks.NOT_OVERSOLD},
        Mutation(
            "Two writers replace the same version.",
            ((StrongTable, "put", put_blindly), (StrongTable, "update", update_blindly)),
        ),
    ),
    "tokens are dropped": (
        {checks.CHARGED_ONCE},
        Mutation("A repeated transaction commits again.", ((Transactions, "write", drop_token),)),
    ),
    "blind swap": ({transaction_checks.SERIALIZABLE}, CASES["blind swap"].mutation),
    "lag is always zero": (
        {checks.LOCAL_KEPT},
        Mutation("The lag hides a backlog.", ((WatermarkService, "status", report_no_lag),)),
    ),
    "no failover": (
        {checks.AVAILABLE},
        Mutation(
            "A client stays in a lost region.", ((Regions, "rank", lambda *a: _rank(*a)[:1]),)
        ),
    ),
}
"""Each with the claims that it must break."""

if __name__ == "__main__":
    with ExitStack() as stack:
        for name in os.environ[VARIABLE].split(","):
            stack.enter_context(apply_mutation(MUTATIONS[name][1]))
        if sys.argv[1] == "run":
            main(sys.argv[1:])
        else:
            client.main()
