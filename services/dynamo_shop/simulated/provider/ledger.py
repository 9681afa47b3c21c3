"""The provider's ledger: a file of SQLite that only grows, synced before anything is answered.

    request -.                    .-> BEGIN -> entered, entered, … -> COMMIT (one sync) -> answered
    request --+-> waiting -group-'                    in a thread

What comes while a group is written travels together in the next: one sync for all of them.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple, Self, TypeVar

from dynamo_shop.domain.errors import CannotServe, Precluded, ShopError, Unsettled
from dynamo_shop.domain.money import Money
from dynamo_shop.simulated.provider.logic import Entry, Request, answered

ENTRIES_MAX = 1_000
"""In one answer about the ledger."""

_FORMAT = 1
_TABLES = """
CREATE TABLE entries (
    entry INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, payment_id TEXT NOT NULL,
    kind TEXT NOT NULL, currency TEXT NOT NULL, amount TEXT NOT NULL, card_token TEXT NOT NULL,
    last_four TEXT NOT NULL, answer TEXT NOT NULL, result TEXT NOT NULL, reason TEXT NOT NULL,
    challenge TEXT NOT NULL, at_ms INTEGER NOT NULL
);
CREATE INDEX payments ON entries (payment_id);
CREATE TABLE told (upto INTEGER NOT NULL);
INSERT INTO told VALUES (0);
"""
_COLUMNS = (
    "entry, key, payment_id, kind, currency, amount, card_token, last_four, answer,"
    " result, reason, challenge, at_ms"
)
_INSERT = f"INSERT INTO entries ({_COLUMNS}) VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"

Answer = TypeVar("Answer")


class Numbered(NamedTuple):
    """An entry and its number."""

    number: int
    entry: Entry


class Ledger:
    """The ledger in a file, for one process; closed at the end of the context."""

    def __init__(self, file: Path) -> None:
        """Raises CannotServe if the file is none of ours."""
        self._waiting: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._writer: asyncio.Task[None] | None = None
        self._thread = ThreadPoolExecutor(1, "ledger")
        try:
            self._base = sqlite3.connect(file, isolation_level=None, check_same_thread=False)
            self._opened()
        except sqlite3.Error as error:
            raise CannotServe(f"{file} cannot be used as a ledger: {error}") from error

    def _opened(self) -> None:
        self._base.execute("PRAGMA journal_mode = WAL")
        self._base.execute("PRAGMA synchronous = FULL")
        self._base.execute("PRAGMA locking_mode = EXCLUSIVE")
        (format,) = self._base.execute("PRAGMA user_version").fetchone()
        if format == 0:
            self._base.executescript(f"BEGIN; {_TABLES} PRAGMA user_version = {_FORMAT}; COMMIT;")
        elif format != _FORMAT:
            raise sqlite3.DatabaseError(f"its format is {format}, this provider reads {_FORMAT}")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self._thread.shutdown()
        self._base.close()

    async def entered(self, request: Request, now_ms: int) -> Numbered:
        """What became of a request, now or when its key first came. Raises Precluded, Unsettled."""
        return await self._done(partial(self._enter, request, now_ms))

    async def listed(self, after: int, limit: int, until_ms: int = 1 << 62) -> list[Numbered]:
        """The entries behind a number, oldest first; only those written by `until_ms`."""
        asked = (after, until_ms, min(limit, ENTRIES_MAX))
        where = "entry > ? AND at_ms <= ? ORDER BY entry LIMIT ?"
        return await self._done(partial(self._found, where, asked))

    async def told(self) -> int:
        """Up to which entry the merchant was told."""
        row = await self._done(self._base.execute("SELECT upto FROM told").fetchone)
        return int(row[0])

    async def tell(self, upto: int) -> None:
        """The merchant was told up to this entry."""
        await self._done(partial(self._base.execute, "UPDATE told SET upto = ?", (upto,)))

    async def _done(self, act: Callable[[], Answer]) -> Answer:
        """What `act` returns, once it is durable."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Answer] = loop.create_future()
        self._waiting.append((act, future))
        if self._writer is None:
            self._writer = loop.create_task(self._write())
        return await future

    async def _write(self) -> None:
        """One group after the other, until nobody waits."""
        loop = asyncio.get_running_loop()
        while self._waiting:
            group, self._waiting = self._waiting, []
            acts = [act for act, _ in group]
            outcomes = await loop.run_in_executor(self._thread, self._committed, acts)
            for (_, future), outcome in zip(group, outcomes, strict=True):
                if future.done():
                    continue  # its call has ended
                if isinstance(outcome, Exception):
                    future.set_exception(outcome)
                else:
                    future.set_result(outcome)
        self._writer = None

    def _committed(self, acts: Sequence[Callable[[], Any]]) -> list[Any]:
        """What each returns or raises. A ShopError is one call's affair, any other error that of
        the whole group, of which nothing is written."""
        outcomes: list[Any] = []
        try:
            self._base.execute("BEGIN")
            for act in acts:
                try:
                    outcomes.append(act())
                except ShopError as error:
                    outcomes.append(error)
            self._base.execute("COMMIT")
        except Exception as error:
            if self._base.in_transaction:
                self._base.execute("ROLLBACK")
            return [Unsettled(f"the ledger was not written: {error!r}") for _ in acts]
        return outcomes

    def _enter(self, request: Request, now_ms: int) -> Numbered:
        known = self._found("key = ?", (request.key,))
        if not known:
            earlier = self._found("payment_id = ? ORDER BY entry", (request.payment_id,))
            for entry in answered([each.entry for each in earlier], request, now_ms):
                self._base.execute(_INSERT, _row(entry))
            known = self._found("key = ?", (request.key,))
        if known[0].entry.request != request:
            raise Precluded("IDEMPOTENCY_MISMATCH", f"{request.key!r} was the key of another one")
        return known[0]

    def _found(self, where: str, values: Sequence[Any]) -> list[Numbered]:
        rows = self._base.execute(f"SELECT {_COLUMNS} FROM entries WHERE {where}", values)
        return [_numbered(*row) for row in rows]


def _row(entry: Entry) -> list[Any]:
    key, payment_id, kind, amount, *card = entry.request
    told = [key, payment_id, kind, amount.currency_code, str(amount.amount), *card]
    return [*told, entry.result, entry.reason, entry.challenge, entry.at_ms]


def _numbered(number: int, key: str, payment_id: str, kind: str, *rest: Any) -> Numbered:
    currency, amount, card_token, last_four, answer, *outcome = rest
    money = Money.of(currency, amount)
    request = Request(key, payment_id, kind, money, card_token, last_four, answer)
    return Numbered(number, Entry(request, *outcome))
