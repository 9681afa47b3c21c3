"""Clients that send transfers, conditional writes and reads to any of several gateways."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, product
from random import Random
from typing import Any, NamedTuple, Protocol

from dynamo_bench.chaos.transactions.history import (
    ACCOUNTS,
    EARLY,
    FLAGS,
    LATE,
    OPENING_BALANCE,
    TABLES,
    Attempt,
    Change,
    FinalState,
    History,
    Item,
    Outcome,
    Shard,
    Step,
    Value,
    list_items,
)

COLOURS = ("red", "blue")
TOKEN_ATTEMPTS = 4
THINK_S = 0.02
"""The longest pause of a client between two requests."""
EXPIRED_FOR_S = 30 * 86_400
RETRY_S, PATIENCE_S = 0.2, 90.0
"""The pause between the attempts of a request that must succeed, and their total time."""


class Failed(Exception):
    """A request failed in one of the documented ways."""

    def __init__(self, outcome: Outcome, reason: str, false_tests: Sequence[int] = ()) -> None:
        super().__init__(reason)
        self.outcome, self.false_tests = outcome, tuple(false_tests)


class Gateway(Protocol):
    """One way to the tables. Every method raises Failed."""

    hides_expired: bool
    """Whether `read` and `write` take an expired item for missing before it is deleted."""

    async def create(self, table: str) -> None:
        """Create a table unless it exists, and wait until it is ready."""

    async def extend(self) -> None:
        """Give the late table its index and its log, and return once both are ready."""

    async def write(self, steps: Sequence[Step], token: str | None) -> None:
        """Run a transaction, or a plain write if there is one step and no token."""

    async def read(self, items: Sequence[Item]) -> list[Value | None]:
        """Run a read transaction, or a plain read if there is one item."""

    async def query(self, table: str, shelf: str) -> list[tuple[Item, Value]]:
        """Query a table's index."""

    async def scan(self, table: str) -> list[tuple[Item, Value]]:
        """Read a whole table."""

    async def list_shards(self, table: str) -> list[Shard]:
        """Return the shards of a table's log; none if it has no log."""

    async def read_log(self, shard: Shard, after: int | None) -> list[Change]:
        """Read some of the records behind a sequence number; none only at the end."""

    async def sweep(self) -> None:
        """Do at once what the maintainers would do next."""


class Mix(NamedTuple):
    """The weight of each of the workload's `_send_*` methods."""

    transfer: float = 4
    flag: float = 3
    skew: float = 1
    get: float = 3
    audit: float = 2
    query: float = 1


class Workload:
    def __init__(
        self,
        gateways: Sequence[Gateway],
        history: History,
        rng: Random,
        wall_s: Callable[[], float],
        first_id: int = 1,
    ) -> None:
        """Workloads that share tables need request ids that are far apart."""
        self._gateways, self._history, self._rng, self._wall_s = gateways, history, rng, wall_s
        self._now = asyncio.get_running_loop().time
        self._ids = count(first_id)
        self._writers: dict[Item, int | None] = {}
        """Each flag's last writer, as far as the clients know."""
        self.counts: Counter[str] = Counter()
        self.is_stopping = False

    async def prepare(self) -> None:
        """Create the tables and open the accounts."""
        for table in TABLES:
            await self._insist("create", table)
        for group in range(self._history.groups):
            id = next(self._ids)
            value = Value((id,), OPENING_BALANCE, self._draw_shelf(group))
            steps = [
                Step(item, "equals", None, "put", value) for item in list_items(group, ACCOUNTS)
            ]
            began = self._now()
            await self._insist("write", steps, f"t{id}")
            self._history.attempts.append(Attempt(id, "write", began, self._now(), tuple(steps)))

    async def work(self, mix: Mix, group: int, seconds: float) -> None:
        """Act as one client of a group for that long, or until `is_stopping`."""
        until = self._now() + seconds
        while self._now() < until and not self.is_stopping:
            (name,) = self._rng.choices(mix._fields, mix)
            with suppress(Failed):
                await getattr(self, f"_send_{name}")(group)
            await asyncio.sleep(self._rng.uniform(0, THINK_S))

    async def follow(self, pause_s: float) -> None:
        """Consume the logs until `is_stopping`."""
        followed = self._history.followed
        while not self.is_stopping:
            with suppress(Failed):
                for table in TABLES:
                    if all(shard[0] != table for shard in followed):
                        followed |= {each: [] for each in await self._choose().list_shards(table)}
                shard, changes = self._rng.choice([*followed.items()])
                changes += await self._choose().read_log(shard, _find_end(changes))
            await asyncio.sleep(pause_s)

    async def extend(self, through: Gateway | None = None) -> None:
        """Add the late index and log."""
        await self._insist("extend", through=through)
        self._history.extended_at = self._now()

    async def finish_backfill(self) -> None:
        """Like `extend`, where the gateway that began the backfill may be gone."""
        await self._insist("sweep")
        await self.extend()

    async def read_groups(self) -> None:
        """Read each group in one transaction and through the indexes that are ready."""
        tables = TABLES if self._history.extended_at <= self._now() else (EARLY,)
        for group in range(self._history.groups):
            await _repeat(partial(self._read, list_items(group)))
            for table, colour in product(tables, COLOURS):
                await _repeat(partial(self._query, table, group, f"{group}{colour}"))

    async def insert_late(self, through: Gateway, group: int) -> None:
        """Insert a flag through a gateway that is about to miss the new index and log.

        No other client may use the group, so that nothing repairs the item before it is queried.
        """
        id, flag = next(self._ids), Item(LATE, group, self._rng.choice(FLAGS))
        steps = [self._change(flag, id)]
        if self._rng.random() < 0.3:
            steps.append(self._change(flag._replace(name=FLAGS.replace(flag.name, "")), id))
        writing = asyncio.create_task(self._attempt(id, steps, None, through))
        while not writing.done():
            if self._history.extended_at <= self._now():
                with suppress(Failed):
                    await self._read([flag])  # proves that the insert came after the log began
                break
            await asyncio.sleep(THINK_S)
        await writing
        for colour in COLOURS if self._history.extended_at <= self._now() else ():
            with suppress(Failed):
                await self._query(LATE, group, f"{group}{colour}")

    async def read_final_state(self) -> FinalState:
        """Sweep and read everything, again if a late write or an expiry came in between."""
        while True:
            await self._insist("sweep")
            scanned, indexed, logs = await self._scan_all(), [], {}
            for table in TABLES:
                for shelf in self._list_shelves():
                    indexed += await self._insist("query", table, shelf)
                for shard in await self._insist("list_shards", table):
                    logs[shard] = await self._read_shard(shard)
            if scanned == await self._scan_all():
                return FinalState(self._now(), scanned, indexed, logs)

    async def _send_transfer(self, group: int) -> None:
        """Move money from one account to others, perhaps together with a flag."""
        rng, id, tables = self._rng, next(self._ids), self._draw_tables()
        accounts = [item for item in list_items(group, ACCOUNTS) if item.table in tables]
        payer, *payees = rng.sample(accounts, min(len(accounts), rng.choice((2, 2, 2, 3, 6))))
        amount = rng.randint(1, 40)
        changes = [(payer, -amount * len(payees)), *((payee, amount) for payee in payees)]
        steps = [
            Step(item, "covers", max(0, -by), "add", Value((id,), by, self._draw_shelf(group)))
            for item, by in changes
        ]
        if rng.random() < 0.25:
            flag = Item(rng.choice(tables), group, rng.choice(FLAGS))
            steps.append(self._change(flag, id) if rng.random() < 0.5 else self._test(flag))
        await self._write(id, steps, has_token=rng.random() < 0.6)

    async def _send_flag(self, group: int) -> None:
        """Write one item: a flag under a condition, or an account's shelf."""
        id, item = next(self._ids), self._rng.choice(list_items(group, FLAGS * 3 + ACCOUNTS))
        value = Value((id,), 0, self._draw_shelf(group))
        step = (
            self._change(item, id) if item.name in FLAGS else Step(item, "covers", 0, "add", value)
        )
        await self._write(id, [step], has_token=self._rng.random() < 0.1)

    async def _send_skew(self, group: int) -> None:
        """Race two transactions, each of which changes the flag that the other only tests."""
        tables = self._draw_tables()
        flags = self._rng.sample(
            [each for each in list_items(group, FLAGS) if each[0] in tables], 2
        )
        ids = next(self._ids), next(self._ids)
        await asyncio.gather(
            *(
                self._write(id, [self._test(tested), self._change(changed, id)], has_token=False)
                for id, (tested, changed) in zip(ids, (flags, flags[::-1]), strict=True)
            )
        )

    async def _send_get(self, group: int) -> None:
        await self._read([self._rng.choice(list_items(group))])

    async def _send_audit(self, group: int) -> None:
        rng = self._rng
        items = list_items(group, rng.choice((ACCOUNTS, FLAGS, ACCOUNTS + FLAGS)))
        await self._read(items if rng.random() < 0.5 else rng.sample(items, 3))

    async def _send_query(self, group: int) -> None:
        table = self._rng.choice(TABLES) if self._history.extended_at <= self._now() else EARLY
        await self._query(table, group, self._draw_shelf(group))

    async def _query(self, table: str, group: int, shelf: str) -> None:
        began = self._now()
        found = await self._choose().query(table, shelf)
        missing = {each for each in list_items(group) if each.table == table} - dict(found).keys()
        steps = [Step(item, "equals", value) for item, value in found]
        steps += [Step(item, "on shelf", shelf) for item, _ in found]
        steps += [Step(item, "on shelf", shelf, is_negated=True) for item in sorted(missing)]
        self._record(Attempt(next(self._ids), "query", began, self._now(), tuple(steps)))

    async def _read(self, items: Sequence[Item]) -> None:
        began, gateway = self._now(), self._choose()
        steps = [
            Step(item, "equals", value, hides_expired=gateway.hides_expired)
            for item, value in zip(items, await gateway.read(items), strict=True)
        ]
        self._record(Attempt(next(self._ids), "read", began, self._now(), tuple(steps)))

    async def _write(self, id: int, steps: Sequence[Step], *, has_token: bool) -> None:
        """With a token, also retry, send a concurrent copy, or repeat after the success."""
        token, style = f"t{id}" if has_token else None, self._rng.random()
        copies = 2 if has_token and style < 0.2 else 1
        outcomes = await asyncio.gather(*(self._attempt(id, steps, token) for _ in range(copies)))
        for _ in range(TOKEN_ATTEMPTS if has_token else 0):
            if "unknown" not in outcomes or "done" in outcomes:
                break
            self.counts["retries with a token"] += 1
            outcomes = [await self._attempt(id, steps, token)]
        if has_token and "done" in outcomes and style > 0.8:
            await asyncio.sleep(self._rng.choice((0.0, 0.05, 0.3)))
            self.counts["repetitions after a success"] += 1
            await self._attempt(id, steps, token)

    async def _attempt(
        self, id: int, steps: Sequence[Step], token: str | None, through: Gateway | None = None
    ) -> Outcome:
        gateway = through or self._choose()
        tested = [step._replace(hides_expired=gateway.hides_expired) for step in steps]
        attempt = Attempt(id, "write", self._now(), 0.0, tuple(tested))
        try:
            await gateway.write(steps, token)
        except Failed as failure:
            attempt = attempt._replace(outcome=failure.outcome, false_tests=failure.false_tests)
        self._record(attempt._replace(ended=self._now()))
        stale = [steps[at].item for at in attempt.false_tests if steps[at].item.name in FLAGS]
        if stale:
            with suppress(Failed):
                await self._read(stale)
        return attempt.outcome

    def _record(self, attempt: Attempt) -> None:
        self._history.attempts.append(attempt)
        name: str = attempt.kind
        if name != "query" and len(attempt.steps) > 1:
            name += " transaction"
        self.counts[f"{name} {attempt.outcome}"] += 1
        for step in attempt.steps if attempt.outcome == "done" else ():
            if step.effect != "keep" or step.test == "equals":
                value = step.apply(step.operand if isinstance(step.operand, Value) else None)
                self._writers[step.item] = value.trail[-1] if value else None

    def _test(self, flag: Item) -> Step:
        writer = self._writers.get(flag)
        return Step(flag, "written by" if writer else "equals", writer)

    def _change(self, flag: Item, id: int) -> Step:
        test = self._test(flag)
        if test.operand and self._rng.random() < 0.7:
            return test._replace(effect="delete")
        expires = flag.table == EARLY and self._rng.random() < 0.3
        expires_s = expires * int(self._wall_s() - EXPIRED_FOR_S)
        value = Value((id,), id % 50, self._draw_shelf(flag.group), expires_s)
        return test._replace(effect="put", value=value)

    def _draw_tables(self) -> Sequence[str]:
        return self._rng.choice(((EARLY,), (LATE,), TABLES))

    def _draw_shelf(self, group: int) -> str:
        return f"{group}{self._rng.choice(COLOURS)}"

    def _list_shelves(self) -> list[str]:
        return [f"{group}{colour}" for group in range(self._history.groups) for colour in COLOURS]

    def _choose(self) -> Gateway:
        return self._rng.choice(self._gateways)

    async def _scan_all(self) -> list[tuple[Item, Value]]:
        return [each for table in TABLES for each in await self._insist("scan", table)]

    async def _read_shard(self, shard: Shard) -> list[Change]:
        changes: list[Change] = []
        while page := await self._insist("read_log", shard, _find_end(changes)):
            changes += page
        return changes

    async def _insist(self, method: str, *arguments: object, through: Gateway | None = None) -> Any:
        return await _repeat(lambda: getattr(through or self._choose(), method)(*arguments))


async def _repeat(request: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat an idempotent request until it succeeds. Raises Failed after PATIENCE_S."""
    now = asyncio.get_running_loop().time
    until = now() + PATIENCE_S
    while True:
        try:
            return await request()
        except Failed:
            if now() > until:
                raise
        await asyncio.sleep(RETRY_S)


def _find_end(changes: Sequence[Change]) -> int | None:
    return changes[-1].sequence if changes else None
