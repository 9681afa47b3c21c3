"""What each call does on each kind of table.

`tests/unit/dynamo_client/api/test_same_verbs.py` checks every cell with every client, and
`tools/generate_operations.py` prints the cells in the client reference.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from inspect import isawaitable
from itertools import count
from typing import Any, NamedTuple

import pytest

from dynamo_client import KEEP, InvalidRequest, NotFound, PreconditionFailed, Write

COLUMNS = {
    "`siblings`, `lww`": ("siblings", "lww"),
    "`crdt`": ("crdt",),
    "Strong": ("strong",),
    "Transactional": ("transactional",),
}


class Use(NamedTuple):
    """The call raises InvalidRequest, whose message has this advice."""

    advice: str


OMIT = Use("omit it")


async def settle(result: Any) -> Any:
    return await result if isawaitable(result) else result


async def take(iterator: Any) -> Any:
    return await anext(iterator) if hasattr(iterator, "__anext__") else next(iterator)


async def collect(iterator: Any) -> list[Any]:
    return [each async for each in iterator] if hasattr(iterator, "__anext__") else [*iterator]


@asynccontextmanager
async def enter(manager: Any) -> AsyncIterator[Any]:
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            yield entered
    else:
        with manager as entered:
            yield entered


@dataclass
class Case:
    """One table of an asyncio or a blocking client, and a key that nobody else uses."""

    db: Any
    kind: str
    table: Any
    key: str

    async def seed(self, value: int, sort_key: str = "") -> None:
        if self.kind == "crdt":
            await settle(self.table.counter(self.key, sort_key=sort_key).add(value))
        else:
            await settle(self.table.put(self.key, value, sort_key=sort_key))

    async def read(self) -> list[Any]:
        return [each.value for each in await collect(self.table.query(self.key))]

    async def take_own(self, changes: Any) -> Any:
        while (change := await take(changes)).key != self.key.encode():
            pass
        return change


class Operation(NamedTuple):
    """`check` returns the call's result. A cell is that result's name, or a refusal."""

    call: str
    check: Callable[[Case], Awaitable[Any]]
    cells: tuple[str | Use, ...]


OPERATIONS: list[Operation] = []
VALUE = 700
RESULTS: dict[str, Callable[[Any], bool]] = {
    "value": lambda result: result == VALUE,
    "context": lambda result: type(result) is bytes,
    "version": lambda result: type(result) is int and 0 < result < VALUE,
    "yes": lambda result: result is True,
    "deletes": lambda result: result is True,
}
"""The results that are not named by their type."""


def operation(call: str, *cells: str | Use) -> Callable[[Any], None]:
    return lambda check: OPERATIONS.append(Operation(call, check, cells))


_COUNTER, _STRONG, _UPDATE = Use("counter"), Use("db.strong"), Use("update")
_INDEXED, _CONDITION = Use("db.transactions.table"), Use("condition=")


@operation("get(key)", "Item", "Item", "StrongItem", "value")
async def _get(case: Case) -> Any:
    assert not await settle(case.table.get(case.key, sort_key="s"))
    await case.seed(VALUE, "s")
    found = await settle(case.table.get(case.key, sort_key="s", timeout_ms=30_000))
    if case.kind != "transactional":
        assert (found.value, found.values, found.get(0)) == (VALUE, [VALUE], VALUE)
        assert (await settle(case.table.get(case.key))).get(0) == 0
    return found


@operation("put(key, value)", "context", _COUNTER, "version", "Written")
async def _put(case: Case) -> Any:
    result = await settle(case.table.put(case.key, VALUE, sort_key="s", timeout_ms=30_000))
    assert await case.read() == [VALUE]
    return result


@operation("update(key, fn)", "Item", _COUNTER, "StrongItem", "Written")
async def _update(case: Case) -> Any:
    result = await settle(case.table.update(case.key, lambda _: VALUE))
    for sort_key in "", "missing":
        await settle(case.table.update(case.key, lambda _: KEEP, sort_key=sort_key))
    assert await case.read() == [VALUE]
    return result


@operation("delete(key)", "context", "context", "None", "Written")
async def _delete(case: Case) -> Any:
    await settle(case.table.delete(case.key))
    await case.seed(VALUE)
    result = await settle(case.table.delete(case.key))
    assert await case.read() == []
    return result


async def _write_once(case: Case, write: Callable[[int], Any]) -> bool:
    await settle(write(VALUE))
    with pytest.raises(PreconditionFailed) as failed:
        await settle(write(1))
    return (failed.value.value, await case.read()) == (VALUE, [VALUE])


@operation("put(…, if_absent=True)", _STRONG, _STRONG, "yes", "yes")
async def _put_if_absent(case: Case) -> Any:
    return await _write_once(case, lambda new: case.table.put(case.key, new, if_absent=True))


@operation("put(…, condition=)", _STRONG, _STRONG, "yes", "yes")
async def _put_with_condition(case: Case) -> Any:
    put = case.table.put
    return await _write_once(case, lambda new: put(case.key, new, condition=lambda old: not old))


@operation("put(…, if_version=)", _STRONG, _STRONG, "yes", _CONDITION)
async def _put_if_version(case: Case) -> Any:
    return await _write_once(case, lambda new: case.table.put(case.key, new, if_version=0))


@operation("increment(key, amount)", _STRONG, _STRONG, "value", Use("update"))
async def _increment(case: Case) -> Any:
    return await settle(case.table.increment(case.key, VALUE))


@operation("compare_and_set(key, old, new)", _STRONG, _STRONG, "yes", "yes")
async def _compare_and_set(case: Case) -> Any:
    return await _write_once(case, lambda new: case.table.compare_and_set(case.key, None, new))


@operation("delete(key, context=)", "yes", "yes", Use("if_version="), _CONDITION)
async def _delete_with_context(case: Case) -> Any:
    await case.seed(VALUE)
    context = getattr(await settle(case.table.get(case.key)), "context", b"of another table")
    await settle(case.table.delete(case.key, context=context))
    return await case.read() == []


@operation("get(key, r=)", "yes", "yes", OMIT, OMIT)
async def _get_with_quorum(case: Case) -> Any:
    await case.seed(VALUE)
    return bool(await settle(case.table.get(case.key, r=1)))


@operation("batch_get(keys)", "Item", "Item", "StrongItem", "value")
async def _batch_get(case: Case) -> Any:
    await case.seed(VALUE, "s")
    missing, found = await settle(case.table.batch_get([case.key, (case.key, "s")]))
    assert (bool(missing), bool(found)) == (False, True)
    return found


@operation("batch_put(writes)", "context", _COUNTER, "version", "Written")
async def _batch_put(case: Case) -> Any:
    writes = [(case.key, 1), Write(case.key, 2, sort_key="a"), (case.key, 3, None, "b")]
    results = await settle(case.table.batch_put(each for each in writes))
    assert (len(results), await case.read()) == (3, [1, 2, 3])
    assert await settle(case.table.batch_put([])) == []
    return results[0]


@operation("batch_delete(keys)", "context", "context", "None", "Written")
async def _batch_delete(case: Case) -> Any:
    for value, sort_key in enumerate(("", "a", "b", "kept")):
        await case.seed(value + 1, sort_key)
    keys = [case.key, *((case.key, sort_key) for sort_key in ("a", "missing", "b", "a"))]
    results = await settle(case.table.batch_delete(each for each in keys))
    assert ([*map(type, results)], await case.read()) == ([type(results[0])] * 5, [4])
    assert await settle(case.table.batch_delete([])) == []
    return results[0]


@operation("batch_writer()", "yes", "deletes", "yes", "yes")
async def _batch_writer(case: Case) -> Any:
    for sort_key in "replaced", "deleted", "deleted", "kept":
        await case.seed(1, sort_key)
    async with enter(case.table.batch_writer()) as writer:
        await settle(writer.delete(case.key, sort_key="deleted"))
        await settle(writer.delete(case.key, sort_key="replaced"))
        if case.kind == "crdt":
            with pytest.raises(InvalidRequest, match="counter"):
                await settle(writer.put(case.key, VALUE))
        else:
            await settle(writer.put(case.key, VALUE, sort_key="replaced"))
    return await case.read() == [1, VALUE][: 1 if case.kind == "crdt" else 2]


@operation("memoize(ttl)", "yes", _COUNTER, "yes", Use("db.mapping"))
async def _memoize(case: Case) -> Any:
    numbers, decorate = count(), case.table.memoize("1h")

    async def draw(_: str) -> int:
        return next(numbers)

    is_async = hasattr(case.db, "__aenter__")
    function = decorate(draw if is_async else lambda _: next(numbers))
    return [await settle(function(each)) for each in "aba"] == [0, 1, 0]


@operation("query(key)", "Entry", "Entry", "StrongEntry", "Record")
async def _query(case: Case) -> Any:
    async def query(**options: Any) -> list[int]:
        return [each.value for each in await collect(case.table.query(case.key, **options))]

    for value, sort_key in enumerate(("a1", "a2", "b1"), 1):
        await case.seed(value, sort_key)
    assert await query(prefix="a", reverse=True) == [2, 1]
    assert await query(start="a2", stop="b1") == await query(gt="a1", le="a2") == [2]
    page = case.table.query(case.key, limit=1)
    (first,) = await collect(page)
    assert (first.key, first.sort_key) == (case.key.encode(), b"a1")
    assert await query(after=page.cursor) == [2, 3]
    return first


@operation("scan()", "Entry", "Entry", "StrongEntry", "Record")
async def _scan(case: Case) -> Any:
    await case.seed(VALUE)
    return await case.take_own(case.table.scan())


@operation("scan(segment=, segments=)", _INDEXED, _INDEXED, _INDEXED, "Record")
async def _scan_segments(case: Case) -> Any:
    await case.seed(VALUE)
    parts = [await collect(case.table.scan(segment=at, segments=2)) for at in range(2)]
    (own,) = [each for part in parts for each in part if each.key == case.key.encode()]
    return own


@operation("query_index(index, key)", _INDEXED, _INDEXED, _INDEXED, "Record")
async def _query_index(case: Case) -> Any:
    found = case.table.query_index("by-owner", case.key)
    await settle(case.table.put(case.key, {"owner": case.key}))
    return await take(found)


@operation("put(…, ttl=)", "yes", _COUNTER, "yes", Use("expiry="))
async def _put_with_ttl(case: Case) -> Any:
    await settle(case.table.put(case.key, VALUE, ttl="1h"))
    return (await settle(case.table.get(case.key))).expires_at > datetime.now(UTC)


@operation("touch(key, ttl=)", "yes", "yes", "yes", _UPDATE)
async def _touch(case: Case) -> Any:
    assert await settle(case.table.touch(case.key, ttl="1h")) is False
    await case.seed(VALUE)
    return await settle(case.table.touch(case.key, ttl="1h"))


@operation("get_and_touch(key, ttl=)", "Item", "Item", "StrongItem", _UPDATE)
async def _get_and_touch(case: Case) -> Any:
    assert not await settle(case.table.get_and_touch(case.key, ttl="1h"))
    await case.seed(VALUE)
    item = await settle(case.table.get_and_touch(case.key, ttl="1h"))
    assert item.value == (await settle(case.table.get(case.key))).value
    return item


@operation("expires_at(key)", "yes", "yes", "yes", "yes")
async def _expires_at(case: Case) -> Any:
    with pytest.raises(NotFound):
        await settle(case.table.expires_at(case.key))
    await case.seed(VALUE)
    assert await settle(case.table.expires_at(case.key)) is None
    key, now = f"{case.key} expires", datetime.now(UTC)
    if case.kind == "transactional":
        await settle(case.table.put(key, {"until": now.timestamp() + 7200}))
    elif case.kind == "crdt":
        await settle(case.table.counter(key, ttl="2h").add())
    else:
        await settle(case.table.put(key, VALUE, ttl="2h"))
    return round((await settle(case.table.expires_at(key)) - now).total_seconds() / 3600) == 2


@operation("watch(cursor)", "Change", "Change", "StrongChange", "TransactionalChange")
async def _watch(case: Case) -> Any:
    changes = case.table.watch()
    await settle(changes.begin())
    await case.seed(VALUE)
    written = await case.take_own(changes)
    assert (written.found, written.values, written.sort_key) == (True, [VALUE], b"")
    await settle(case.table.delete(case.key))
    resumed = case.table.watch(changes.cursor)
    while (deleted := await case.take_own(resumed)).found:
        assert deleted.version == written.version
    return written


@operation("group(name, leases)", "Change", "Change", "StrongChange", "TransactionalChange")
async def _group(case: Case) -> Any:
    async with enter(case.table.group(case.key, case.db.strong("ledger"), slices=1)) as changes:
        await case.seed(VALUE)
        change = await case.take_own(changes)
    assert change.value == VALUE
    return change


@operation("lock(key)", _STRONG, _STRONG, "yes", _STRONG)
async def _lock(case: Case) -> Any:
    async with enter(case.table.lock(case.key, holder=VALUE)):
        assert await case.read() == [VALUE]
    return await case.read() == []


@operation("counter(key)", Use("crdt"), "yes", Use("increment"), _UPDATE)
async def _counter(case: Case) -> Any:
    await settle(case.table.counter(case.key).add(VALUE))
    return await case.read() == [VALUE]
