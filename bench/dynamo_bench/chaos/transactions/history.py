"""What clients asked and saw, and the sequential meaning of each request.

Items form independent groups of accounts and flags. An account is never deleted, and its *trail*
lists every write that changed it. A flag comes and goes, and its trail names its last writer.
"""

from dataclasses import dataclass, field
from math import inf
from typing import Literal, NamedTuple

EARLY, LATE = "early", "late"
"""The first table has an index, a change log and expiry. The second gains the first two online."""
TABLES = (EARLY, LATE)
ACCOUNTS, FLAGS = "bde", "ac"
"""Interleaved, so that either kind can be the first item of a transaction."""
OPENING_BALANCE = 100


class Item(NamedTuple):
    table: str
    group: int
    name: str

    @property
    def key(self) -> str:
        return f"{self.group}{self.name}"

    def __repr__(self) -> str:
        return f"{self.table}/{self.key}"


def parse_item(table: str, key: str) -> Item:
    return Item(table, int(key[:-1]), key[-1])


def list_items(group: int, names: str = ACCOUNTS + FLAGS) -> list[Item]:
    return [Item(table, group, name) for table in TABLES for name in names]


class Value(NamedTuple):
    trail: tuple[int, ...]
    balance: int
    shelf: str
    """The partition key of the indexes. The early one is sorted by balance."""
    expires_s: int = 0
    """If set, it has passed by every clock before the value is written."""

    def __repr__(self) -> str:
        return f"<version {len(self.trail)} by #{self.trail[-1]}: {self.balance} on {self.shelf}>"


class Step(NamedTuple):
    """One item's part of a request: a test of its value, and an effect."""

    item: Item
    test: Literal["equals", "written by", "covers", "on shelf"]
    operand: Value | int | str | None
    effect: Literal["keep", "add", "put", "delete", "expire"] = "keep"
    value: Value | None = None
    is_negated: bool = False
    hides_expired: bool = False
    """Whether the test must take an expired value for a missing one."""

    def holds(self, old: Value | None) -> bool:
        if self.hides_expired and old and old.expires_s:
            old = None
        if self.test == "equals":
            holds = old == self.operand
        elif old is None:
            holds = False
        elif self.test == "covers":
            holds = isinstance(self.operand, int) and old.balance >= self.operand
        else:
            holds = self.operand == (old.shelf if self.test == "on shelf" else old.trail[-1])
        return holds != self.is_negated

    def apply(self, old: Value | None) -> Value | None:
        if self.effect == "add" and old and (added := self.value):
            return Value(old.trail + added.trail, old.balance + added.balance, added.shelf)
        return old if self.effect == "keep" else self.value

    def __repr__(self) -> str:
        test = f"{self.item} {'not ' * self.is_negated}{self.test} {self.operand}"
        return test if self.effect == "keep" else f"{test}: {self.effect} {self.value or ''}"


Outcome = Literal["done", "rejected", "not applied", "unknown"]


class Attempt(NamedTuple):
    """One request; times are in seconds. A read is recorded as steps that test what it returned."""

    id: int
    """Shared by the attempts that have one client token."""
    kind: Literal["write", "read", "query"]
    began: float
    ended: float
    steps: tuple[Step, ...]
    outcome: Outcome = "done"
    false_tests: tuple[int, ...] = ()
    """The positions of the steps for which the request was rejected."""


class Change(NamedTuple):
    """A record of a change log."""

    sequence: int
    item: Item
    old: Value | None
    new: Value | None
    is_expiry: bool


Shard = tuple[str, str]
"""(table, shard id)"""


@dataclass
class History:
    groups: int
    attempts: list[Attempt] = field(default_factory=list)
    followed: dict[Shard, list[Change]] = field(default_factory=dict)
    """What a consumer read while the faults lasted."""
    extended_at: float = inf
    """When the late table's index and log were first reported as ready."""

    def cut(self, began: float, ended: float) -> History:
        """Return the history of a snapshot: any write that overlaps it may be in it, or not."""
        attempts = [
            each if each.ended < began else each._replace(outcome="unknown")
            for each in self.attempts
            if each.ended < began or (each.kind == "write" and each.began <= ended)
        ]
        return History(
            self.groups, attempts, {}, self.extended_at if self.extended_at < began else inf
        )


class FinalState(NamedTuple):
    """The tables once nothing changes any more."""

    at: float
    scanned: list[tuple[Item, Value]]
    indexed: list[tuple[Item, Value]]
    logs: dict[Shard, list[Change]]
