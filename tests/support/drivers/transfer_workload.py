"""Transfers between accounts in two transactional tables, and the checks of their invariants.

An empty account is deleted, so transactions also create, delete and read missing items.
"""

from collections import Counter
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from fakes.memory_registers import read_whole_log

from dynamo_client import (
    DELETE,
    Action,
    Field,
    Index,
    LogInfo,
    TransactionCancelled,
    TransactionConflict,
    Transactions,
    Unavailable,
)

Account = tuple[str, str]

TABLES = ("north", "south")
ACCOUNTS = [(name, f"a{number}") for name in TABLES for number in range(3)]
TOTAL = 4
BY_BALANCE = Index("by-balance", Field("balance", "number"), "token")
FAILURES = (Unavailable, TransactionCancelled, TransactionConflict)


class Overdrawn(Exception):
    """The payer has no money."""


def add(amount: int, token: str, account: Any) -> Any:
    balance = find_balance(account) + amount
    if balance < 0:
        raise Overdrawn()
    return {"balance": balance, "token": token} if balance else DELETE


def find_balance(account: Any) -> int:
    return account["balance"] if account else 0


class Bank:
    """Remembers the transfers that were attempted, and which of them committed."""

    def __init__(self, random: Random) -> None:
        self.random, self.committed, self.audits = random, 0, 0
        self.expected: Counter[Account] = Counter({ACCOUNTS[0]: TOTAL})
        self.open: dict[str, list[Account]] = {}
        """(payer, payee) by token, for transfers whose outcome is unknown."""
        self._started = 0

    async def found(self, client: Transactions) -> None:
        await client.create_table("north", indexes=[BY_BALANCE], change_log=True)
        await client.create_table("south")
        await client.table("north").put("a0", add(TOTAL, "start", None))

    async def transfer(self, client: Transactions) -> None:
        """Start a transfer, or repeat one whose outcome is unknown."""
        if not self.open or self.random.random() < 0.5:
            self._started += 1
            payers = [each for each in ACCOUNTS if self.expected[each] > 0] or ACCOUNTS
            payer = self.random.choice(payers)
            payee = self.random.choice([each for each in ACCOUNTS if each != payer])
            self.open[f"t{self._started}"] = [payer, payee]
        with suppress(*FAILURES):
            await self._send(client, self.random.choice([*self.open]))

    async def audit(self, client: Transactions) -> None:
        with suppress(*FAILURES):
            values = await client.read((client.table(name), key) for name, key in ACCOUNTS)
            assert sum(map(find_balance, values)) == TOTAL, f"a read transaction saw {values}"
            self.audits += 1

    async def settle(self, client: Transactions) -> None:
        """Decide every open transfer. Each token must have moved money at most once."""
        for name in TABLES:
            await client.sweep(name)
        for token in [*self.open]:
            with suppress(TransactionCancelled):
                await self._send(client, token)
        found = {each: find_balance(await client.table(each[0]).get(each[1])) for each in ACCOUNTS}
        assert found == {each: self.expected[each] for each in ACCOUNTS}

    async def _send(self, client: Transactions, token: str) -> None:
        accounts = self.open[token]
        actions = [
            Action(client.table(name), key, partial(add, amount, token))
            for (name, key), amount in zip(accounts, (-1, 1), strict=True)
        ]
        await client.write(actions, token=token)
        if self.open.pop(token, None):
            self.expected.update(dict(zip(accounts, (-1, 1), strict=True)))
            self.committed += 1


async def check_tables(client: Transactions, enabled_ms: int = 0) -> None:
    """Check the total, and that indexes and logs agree with a scan.

    If `south` has a log, that is complete from `enabled_ms`, when its backfill ended.
    """
    total = 0
    for name in TABLES:
        await client.sweep(name)
        info, table = await client.describe_table(name), client.table(name)
        items = {record.key: record.value async for record in table.scan()}
        total += sum(map(find_balance, items.values()))
        if info.spec.indexes:
            indexed = []
            for balance in range(TOTAL + 1):
                found = table.query_index(BY_BALANCE.name, balance)
                indexed += [(record.key, record.value) async for record in found]
            assert sorted(indexed, key=lambda each: each[0]) == sorted(items.items())
        if info.log is not None:
            await _check_log(client, info.log, items, 0 if name == "north" else enabled_ms)
    assert total == TOTAL


async def _check_log(
    client: Transactions, log: LogInfo, items: dict[bytes, Any], since_ms: int
) -> None:
    replayed: dict[bytes, Any] = {}
    is_whole = not since_ms
    for record in await read_whole_log(client, log):
        if record.time_ms < since_ms:
            continue
        previous = replayed.get(record.key, None if is_whole else record.old)
        assert record.old == previous != record.new, f"{record} follows {previous}"
        replayed[record.key] = record.new
    for key in replayed.keys() | (items.keys() if is_whole else set()):
        assert replayed.get(key) == items.get(key), f"the log of {key!r} ends early"
