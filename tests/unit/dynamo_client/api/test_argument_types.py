"""Compiled code checks annotations that the source ignores, so no caller's value may reach one.

Every argument of each call gets values of many types. `make test-compiled` runs this on the wheel.
"""

import asyncio
import inspect
import re
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from decimal import Decimal
from enum import IntEnum, StrEnum
from fractions import Fraction
from functools import partial
from traceback import format_exception
from typing import Any

import pytest

from dynamo.config import builtin
from dynamo_client import Database, InvalidRequest, ReadCache, connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.compiled]

COMPILER_ERROR = re.compile(r"object expected; got|must be real number")
Number = IntEnum("Number", {"ONE": 1})
Text = StrEnum("Text", {"K": "k"})
VALUES = (
    *(None, True, 0, 1, 1.0, 7500.5, Number.ONE, Decimal(7500), Fraction(7500), 1 << 70),
    *("", Text.K, b"", bytearray(b"k"), memoryview(b"k"), (), ["k"], object()),
    *(("k",), {"k": 1}, [["k", "s"]], (("k", 1),), [("k", 1, 1.0)], [("k", 1, None, 1.0)]),
)
USUAL = {
    **dict.fromkeys(("value", "old", "new", "amount", "element", "number"), 1),
    "key": "k",
    "keys": ["k"],
    "items": [("k", 1)],
    "writes": [("k", 1)],
    "fn": lambda _: 1,
    "ttl": "1h",
}
"""Values for the required arguments. A method that requires any other is not called."""
SUBJECTS: dict[str, Callable[[Database], Any]] = {
    "plain": lambda db: db.table("session"),
    "session": lambda db: db.session().table("session"),
    "cached": lambda db: db.table("session", cache=ReadCache("1s")),
    "strong": lambda db: db.strong("ledger"),
    "transactional": lambda db: db.transactions.table("orders"),
    "counter": lambda db: db.table("document").counter("k"),
}


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(config=replace(builtin(1), partitions=2)) as cluster:
        yield cluster


def vary(method: Any, usual: dict[str, Any]) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Yield a description and a call for each argument and value."""
    signature = inspect.signature(method)
    named = [p for p in signature.parameters.values() if not p.kind.name.startswith("VAR")]
    required = {each.name for each in named if each.default is each.empty}
    if required <= usual.keys():
        for parameter in named:
            for value in VALUES:
                given = {name: usual[name] for name in required} | {parameter.name: value}
                bound = inspect.BoundArguments(signature, given)
                yield f"{parameter.name}={value!r}", partial(method, *bound.args, **bound.kwargs)


async def use(result: Any) -> Any:
    if inspect.isawaitable(result):
        return await result
    if isinstance(result, Database):
        async with result:
            return await result.table("cart").get("k"), await result.status()
    if hasattr(result, "__aenter__"):
        async with result:
            return None
    if hasattr(result, "begin"):
        return await result.begin()
    if hasattr(result, "__aiter__"):
        return [each async for each in result]
    return await result.get("k") if hasattr(result, "batch_get") else result


async def find_compiler_errors(methods: dict[str, Any], usual: dict[str, Any]) -> list[str]:
    found, called, in_callbacks = [], 0, []
    asyncio.get_running_loop().set_exception_handler(lambda _, event: in_callbacks.append(event))
    for name, method in methods.items():
        for description, call in vary(method, usual):
            try:
                async with asyncio.timeout(0.2):
                    outcome = repr(await use(call()))
                called += 1
            except Exception as error:
                outcome = "".join(format_exception(error, limit=0))
            while in_callbacks:
                outcome += repr(in_callbacks.pop().get("exception"))
            if COMPILER_ERROR.search(outcome):
                found.append(f"{name}({description}): {outcome}")
    assert called
    return found


@pytest.mark.rotating(2)
@pytest.mark.parametrize("subject", SUBJECTS)
async def test_the_arguments_of_a_table(cluster: LocalCluster, subject: str) -> None:
    async with connect(cluster.seeds) as db:
        await db.transactions.create_table("orders")
        members = inspect.getmembers(SUBJECTS[subject](db), inspect.ismethod)
        public = {name: method for name, method in members if not name.startswith("_")}
        assert await find_compiler_errors(public, USUAL) == []


async def test_the_arguments_of_a_database(cluster: LocalCluster) -> None:
    async with connect(cluster.seeds) as db:
        names = "table", "session", "status", "active_protocol", "outcome", "change_members"
        methods = {name: getattr(db, name) for name in (*names, "configure_log", "transact")}
        methods["strong"] = partial(db.strong, "ledger")
        methods["connect"] = partial(connect, cluster.seeds)
        usual = USUAL | {"name": "cart", "operation_id": "", "action": "status"}
        assert await find_compiler_errors(methods, usual) == []


async def test_the_status_of_one_node_needs_a_member(cluster: LocalCluster) -> None:
    async with connect(cluster.seeds) as db:
        assert (await db.node_status("n1"))["node"] == "n1"
        for node in ("absent", ["n1"]):
            with pytest.raises(InvalidRequest):
                await db.node_status(node)


async def test_timeouts_may_be_floats(cluster: LocalCluster) -> None:
    async with connect(cluster.seeds, timeout_ms=7500.5, connect_timeout_ms=7500.5) as db:
        assert not (await db.table("cart").get("k")).found


@pytest.mark.parametrize("value", [0, -1, float("nan"), "3000", None])
def test_a_bad_connect_timeout_is_named(value: Any) -> None:
    with pytest.raises(InvalidRequest, match="connect_timeout_ms"):
        connect("127.0.0.1:1", connect_timeout_ms=value)


async def test_a_call_can_be_cancelled_or_closed(cluster: LocalCluster) -> None:
    async with connect(cluster.seeds) as db:
        cart, ledger = db.table("cart"), db.strong("ledger")
        for call in (cart.get, ledger.get, lambda key: cart.batch_put([(key, 1)])):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await call("k")
            call("k").close()
            (started := call("k")).send(None)
            started.close()
            (task := asyncio.create_task(call("k"))).cancel("unstarted")
            with pytest.raises(asyncio.CancelledError, match="unstarted"):
                await task
            await call("k")
