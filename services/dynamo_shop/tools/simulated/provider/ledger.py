"""The provider's append-only SQLite ledger, synced before any response.

A worker thread does group commit: requests that arrive during one transaction share the next.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self

from dynamo.toolkit.process.files import PRIVATE_FILE, restrict_to_owner
from dynamo_shop.domain.errors import CannotServe, FailedPrecondition, Indeterminate, ShopError
from dynamo_shop.domain.money import Money
from dynamo_shop.tools.simulated.provider.logic import Entry, Request, process_request

ENTRIES_MAX = 1_000
"""Entries per page."""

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


class NumberedEntry(NamedTuple):
    number: int
    entry: Entry


class Ledger:
    """A context manager with exclusive access to a ledger file."""

    def __init__(self, file: Path) -> None:
        """Open or create the file. Raises CannotServe if it is not a ledger."""
        self._waiting: list[tuple[Callable[[], Any], asyncio.Future[Any]]] = []
        self._writer: asyncio.Task[None] | None = None
        self._thread = ThreadPoolExecutor(1, "ledger")
        try:
            _make_private(file)
            self._connection = sqlite3.connect(file, isolation_level=None, check_same_thread=False)
            with ExitStack() as unless_usable:
                unless_usable.callback(self._connection.close)
                self._initialize()
                unless_usable.pop_all()
        except (sqlite3.Error, OSError) as error:
            raise CannotServe(f"{file} cannot be used as a ledger: {error}") from error

    def _initialize(self) -> None:
        self._connection.execute("PRAGMA journal_mode = WAL")
        self._connection.execute("PRAGMA synchronous = FULL")
        self._connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        (format,) = self._connection.execute("PRAGMA user_version").fetchone()
        if format == 0:
            self._connection.executescript(
                f"BEGIN; {_TABLES} PRAGMA user_version = {_FORMAT}; COMMIT;"
            )
        elif format != _FORMAT:
            raise sqlite3.DatabaseError(f"its format is {format}, this provider reads {_FORMAT}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._thread.shutdown()
        self._connection.close()

    async def record(
        self, request: Request, now_ms: int, require_challenge: bool = False
    ) -> NumberedEntry:
        """Process a request once per key and return its entry."""
        return await self._submit(partial(self._record, request, now_ms, require_challenge))

    async def list_entries(
        self, after: int, limit: int, until_ms: int = 1 << 62, payment_id: str = ""
    ) -> list[NumberedEntry]:
        """Return the entries after a number and written by `until_ms`, oldest first."""
        parameters = (after, until_ms, min(limit, ENTRIES_MAX))
        where = "entry > ? AND at_ms <= ? ORDER BY entry LIMIT ?"
        if payment_id:
            where = f"payment_id = ? AND {where}"
            return await self._submit(partial(self._select, where, (payment_id, *parameters)))
        return await self._submit(partial(self._select, where, parameters))

    async def read_callback_cursor(self) -> int:
        """Return the number of the last entry whose callback was delivered."""
        row = await self._submit(self._connection.execute("SELECT upto FROM told").fetchone)
        return int(row[0])

    async def save_callback_cursor(self, upto: int) -> None:
        await self._submit(partial(self._connection.execute, "UPDATE told SET upto = ?", (upto,)))

    async def _submit[Result](self, action: Callable[[], Result]) -> Result:
        """Queue `action` and return its result after the commit."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Result] = loop.create_future()
        self._waiting.append((action, future))
        if self._writer is None:
            self._writer = loop.create_task(self._write())
        return await future

    async def _write(self) -> None:
        """Commit groups until the queue is empty."""
        loop = asyncio.get_running_loop()
        while self._waiting:
            group, self._waiting = self._waiting, []
            actions = [action for action, _ in group]
            outcomes = await loop.run_in_executor(self._thread, self._commit, actions)
            for (_, future), outcome in zip(group, outcomes, strict=True):
                if future.done():
                    continue  # the call was cancelled
                if isinstance(outcome, Exception):
                    future.set_exception(outcome)
                else:
                    future.set_result(outcome)
        self._writer = None

    def _commit(self, actions: Sequence[Callable[[], Any]]) -> list[Any]:
        """Run one transaction and return each action's result or exception.

        A ShopError fails only its action; any other error rolls back the group.
        """
        outcomes: list[Any] = []
        try:
            self._connection.execute("BEGIN")
            for action in actions:
                try:
                    outcomes.append(action())
                except ShopError as error:
                    outcomes.append(error)
            self._connection.execute("COMMIT")
        except Exception as error:
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")
            return [Indeterminate(f"the ledger was not written: {error!r}") for _ in actions]
        return outcomes

    def _record(self, request: Request, now_ms: int, require_challenge: bool) -> NumberedEntry:
        existing = self._select("key = ?", (request.key,))
        if not existing:
            earlier = self._select("payment_id = ? ORDER BY entry", (request.payment_id,))
            entries = [each.entry for each in earlier]
            for entry in process_request(entries, request, now_ms, require_challenge):
                self._connection.execute(_INSERT, _to_row(entry))
            existing = self._select("key = ?", (request.key,))
        if existing[0].entry.request != request:
            raise FailedPrecondition(
                "IDEMPOTENCY_MISMATCH",
                f"key {request.key!r} was used for another request; use a new key",
            )
        return existing[0]

    def _select(self, where: str, values: Sequence[Any]) -> list[NumberedEntry]:
        rows = self._connection.execute(f"SELECT {_COLUMNS} FROM entries WHERE {where}", values)
        return [_from_row(*row) for row in rows]


def _to_row(entry: Entry) -> list[Any]:
    key, payment_id, kind, amount, *card = entry.request
    fields = [key, payment_id, kind, amount.currency_code, str(amount.amount), *card]
    return [*fields, entry.result, entry.reason, entry.challenge, entry.at_ms]


def _from_row(number: int, key: str, payment_id: str, kind: str, *rest: Any) -> NumberedEntry:
    currency, amount, card_token, last_four, answer, *outcome = rest
    money = Money.of(currency, amount)
    request = Request(key, payment_id, kind, money, card_token, last_four, answer)
    return NumberedEntry(number, Entry(request, *outcome))


def _make_private(file: Path) -> None:
    """SQLite gives a new log the mode of the database, but a crash may have left an old one."""
    if not file.exists():
        file.touch(PRIVATE_FILE)
    for suffix in ("", "-wal", "-shm"):
        restrict_to_owner(Path(f"{file}{suffix}"))
