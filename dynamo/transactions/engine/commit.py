"""Write transactions, in the manner of Percolator (Peng and Dabek 2010) but without timestamps.

One item is the *primary*; a transaction that spans tables uses a register of `tx-commits`.

 1. Prepare: every other item gets an intent, which names the primary and its nonce.
 2. Commit: one swap changes the primary and adds a mark, if the nonce is still the same.
 3. In the background, each intent is applied. A later write of the primary removes the mark.

Invariant: at the commit, every item is either being swapped or claimed by an intent, in the state
that its function saw. Transactions are therefore serializable in commit order. None waits for
another while it holds intents, so there is no deadlock.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.errors import DynamoError, InvalidRequest, OutcomeUnknown, UnknownTable
from dynamo.transactions.engine import edits
from dynamo.transactions.engine.background import TIMEOUT_MS, run_all
from dynamo.transactions.engine.catalog import COMMITS, ItemLocation, TableRef
from dynamo.transactions.engine.edits import BlockedByIntent, UpdateRejected
from dynamo.transactions.engine.items import as_not_applied
from dynamo.transactions.engine.receipts import Receipt
from dynamo.transactions.engine.recovery import CommitStatus, conceal, is_concealed
from dynamo.transactions.engine.registers import EnvelopeFull, ItemBackoff
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import (
    TokenMismatch,
    TransactionCancelled,
    TransactionConflict,
)
from dynamo.transactions.storage.envelope import Envelope, Intent, Mark
from dynamo.transactions.storage.layout import compute_digest
from dynamo.transactions.values import KEEP, Update, Written

COMMIT_REGISTERS = 256
"""Registers in `tx-commits`. Clients must agree on it, because a token selects its register."""
SECONDARIES_KEPT = 3
"""A mark with more is removed at once, rather than by the primary's next write."""

_NO_FINGERPRINT = compute_digest(b"")
"""In a stored receipt, it matches every request, because it says nothing of its own."""


class Target(NamedTuple):
    """An item of a transaction."""

    table: TableRef
    key: bytes
    sort_key: bytes


class CommitRequest(NamedTuple):
    targets: Sequence[Target]
    updates: Sequence[Update]
    token: bytes = b""
    fingerprint: bytes = b""
    alias: bytes = b""
    """Another form of the token, with the same last byte, that an earlier call may have used."""


class _Committed(Exception):
    """The token was committed earlier."""

    def __init__(self, receipt: Receipt) -> None:
        self.receipt = receipt


class _ReceiptPossible(Exception):
    """The token's mark may have been replaced by a receipt since that was looked up."""

    def __init__(self, retired: int) -> None:
        self.retired = retired


class _Aborted(Exception):
    """Another client, or a new table definition, ended this attempt."""


class _Failed(Exception):
    """The attempt did not commit, because of these problems with the items at these positions."""

    def __init__(self, problems: dict[int, Exception]) -> None:
        self.problems = problems


async def locate_all(
    engine: Engine, targets: Sequence[Target], deadline_ms: float
) -> list[ItemLocation]:
    refs = dict.fromkeys(target.table for target in targets)
    tables = {ref: await engine.catalog.open(ref, deadline_ms) for ref in refs}
    return [tables[ref].locate(key, sort_key) for ref, key, sort_key in targets]


async def run_transaction(
    engine: Engine, request: CommitRequest, deadline_ms: float
) -> list[Written] | None:
    """Return the results, or None if the token was committed earlier."""
    items = await locate_all(engine, request.targets, deadline_ms)
    if len({item.slot for item in items}) < len(items):
        raise InvalidRequest("a transaction has two actions on one item; combine them")
    for table, count in Counter(item.table for item in items if item.table.has_upkeep).items():
        await engine.backpressure.admit(table, deadline_ms, count)
    async with AsyncExitStack() as locks:
        for slot in sorted(item.slot for item in items):  # spares this client its own conflicts
            left_ms = deadline_ms - engine.store.now_ms()
            await locks.enter_async_context(engine.locks.take(slot, left_ms))
        try:
            return await _retry(engine, request, items, deadline_ms)
        except _Committed as earlier:
            committed_ms, fingerprint = earlier.receipt
    # A commit that is older than one of the tables went to a dropped table of that name.
    items = await locate_all(engine, request.targets, deadline_ms)
    is_same = fingerprint in (request.fingerprint, _NO_FINGERPRINT)
    if is_same and committed_ms >= _find_newest_creation_ms(items):
        return None
    raise TokenMismatch(
        "a transaction with this token has committed, and its request was different; choose a new "
        "token only if this is not a retry of it"
    )


def _find_newest_creation_ms(items: Sequence[ItemLocation]) -> int:
    return max(item.table.definition.created_ms for item in items)


async def _retry(
    engine: Engine, request: CommitRequest, items: list[ItemLocation], deadline_ms: float
) -> list[Written]:
    backoff, may_reopen = ItemBackoff(engine.store, deadline_ms), True
    while True:
        attempt = _Attempt(engine, request, items, deadline_ms)
        try:
            return await attempt.run()
        except _Failed as failure:
            problems = failure.problems
        except UnknownTable:
            if not may_reopen:
                raise
            may_reopen, problems = False, {}
            for item in items:
                engine.catalog.forget(item.table.name)
        try:
            is_rejected = any(isinstance(problem, UpdateRejected) for problem in problems.values())
            if is_rejected or not (await attempt.clear_way(problems) or await backoff.wait()):
                raise TransactionCancelled(await attempt.explain(problems))
        except OutcomeUnknown as error:
            raise as_not_applied(error) from None
        items = await locate_all(engine, request.targets, deadline_ms)


class _Attempt:
    def __init__(
        self, engine: Engine, request: CommitRequest, items: list[ItemLocation], deadline_ms: float
    ) -> None:
        self._engine, self._request, self._deadline_ms = engine, request, deadline_ms
        self._items = [*items]
        self._updates = [
            edits.hide_expired(target.table, item.table, fn)
            for target, item, fn in zip(request.targets, items, request.updates, strict=True)
        ]
        self._id = engine.store.random.randbytes(12)
        self._primary_at = min(range(len(items)), key=lambda at: items[at].slot)
        self._prepares: dict[int, asyncio.Future[Written]] = {}
        self._tokens = [token for token in (request.token, request.alias) if token]

    @property
    def _primary(self) -> ItemLocation:
        return self._items[self._primary_at]

    async def run(self) -> list[Written]:
        """Raises _Failed, _Committed, DynamoError."""
        try:
            intent, retired, results = await self._prepare()
        except BaseException as error:
            self._roll_back()
            if isinstance(error, OutcomeUnknown):
                raise as_not_applied(error) from None
            raise
        engine, request = self._engine, self._request
        if self._primary.table.name or not engine.store.has_regions:
            secondaries = tuple([self._items[at].address for at in self._prepares])
        else:
            secondaries = conceal(engine.store, [self._items[at] for at in self._prepares])
        time_ms = max(intent.started_ms, _find_newest_creation_ms(self._items))  # despite skew
        mark = Mark(self._id, time_ms, secondaries, request.token, request.fingerprint)
        engine.recovery.in_progress.add(self._id)
        try:
            results[self._primary_at] = await self._commit(intent, mark, retired)
        except (Exception, asyncio.CancelledError) as error:
            is_expected = isinstance(error, _Failed | _Committed | DynamoError)
            if is_expected and not isinstance(error, OutcomeUnknown):
                engine.recovery.in_progress.discard(self._id)
                self._roll_back()
            else:  # the commit may have been applied
                engine.background.start(self._recover(intent))
            raise
        applied, receipt = self._release(is_committed=True), engine.receipts.add(mark)
        engine.background.start(self._finish(mark, applied, receipt))
        return [results[at] for at in range(len(request.targets))]

    async def clear_way(self, problems: dict[int, Exception]) -> bool:
        """Remove what stopped the attempt; return whether the next one can start at once."""
        cleared = await run_all(
            self._engine.items.remove_obstacle(self._items[at], problem, self._deadline_ms)
            for at, problem in problems.items()
            if isinstance(problem, BlockedByIntent | EnvelopeFull)
        )
        return bool(cleared) and all(cleared)

    async def explain(self, problems: dict[int, Exception]) -> list[Exception | None]:
        """Return a reason for each action. Raises _Committed if an earlier commit is the cause."""
        engine, token, count = self._engine, self._request.token, len(self._request.targets)
        reasons: list[Exception | None] = [None] * count
        for at, problem in problems.items():
            reason = problem.cause if isinstance(problem, UpdateRejected) else TransactionConflict()
            reasons[min(at, count - 1)] = reason
        is_untried = self._primary_at < count and self._primary_at not in problems
        if not (token or is_untried):
            return reasons
        envelope = await engine.registers.read(self._primary.slot, self._deadline_ms)
        if token:
            self._check_marks(envelope)
            await self._check_receipt()
        if is_untried:
            image = await engine.items.find_image(self._primary, envelope, self._deadline_ms)
            fn = self._updates[self._primary_at]
            current = edits.expire_before(engine.store, self._primary, Envelope(b"", 0, image), fn)
            try:
                edits.propose(engine.store, self._primary, current, fn)
            except UpdateRejected as rejected:
                reasons[self._primary_at] = rejected.cause
                if token:  # the item may show the effect of a twin that has just committed
                    return await self.explain({**problems, self._primary_at: rejected})
        return reasons

    async def _prepare(self) -> tuple[Intent, int, dict[int, Written]]:
        engine, deadline_ms = self._engine, self._deadline_ms
        if len({item.table.id for item in self._items}) > 1:
            await self._add_commit_register()
        primary = engine.registers.recall(self._primary.slot) or await engine.registers.clean(
            self._primary, _reserve, deadline_ms
        )
        self._check_marks(primary)
        intent = Intent(self._id, engine.store.wall_ms(), self._primary.address, primary.nonce)
        for at, item in enumerate(self._items):
            if at != self._primary_at:
                step = partial(edits.prepare, engine.store, fn=self._updates[at], intent=intent)
                self._prepares[at] = engine.registers.submit(item, step, deadline_ms)
        await self._check_receipt()
        results: dict[int, Written] = {}
        problems: dict[int, Exception] = {}
        for at, prepare in self._prepares.items():
            try:
                results[at] = await prepare
            except (BlockedByIntent, EnvelopeFull, UpdateRejected) as problem:
                problems[at] = problem
        for table in dict.fromkeys(item.table for item in self._items):
            # A backfill that starts after this check finds the intents and waits for them.
            if (await engine.catalog.open(table.ref, deadline_ms)).generation != table.generation:
                problems.setdefault(self._primary_at, _Aborted())
        if problems:
            raise _Failed(problems)
        return intent, primary.retired, results

    async def _add_commit_register(self) -> None:
        """Commit outside the tables, each of which others may drop, or be unable to read."""
        choice = int.from_bytes(self._request.token or self._id) % COMMIT_REGISTERS
        commits = await self._engine.catalog.open(COMMITS, self._deadline_ms)
        self._primary_at = len(self._items)
        self._items.append(commits.locate(str(choice).encode(), b""))
        self._updates.append(lambda _: KEEP)

    async def _commit(self, intent: Intent, mark: Mark, retired: int) -> Written:
        store, fn = self._engine.store, self._updates[self._primary_at]

        def step(item: ItemLocation, envelope: Envelope) -> tuple[Envelope, Written]:
            self._check_marks(envelope)
            if envelope.nonce != intent.nonce:
                raise _Aborted()
            if any(edits.may_have_retired(envelope, token, retired) for token in self._tokens):
                raise _ReceiptPossible(envelope.retired)
            envelope, written = edits.write(store, item, envelope, fn)
            marks = (*envelope.marks, mark) if mark.secondaries or mark.token else envelope.marks
            return replace(envelope, marks=marks, is_reserved=not item.table.name), written

        while True:
            try:
                return await self._engine.registers.submit(self._primary, step, self._deadline_ms)
            except (BlockedByIntent, EnvelopeFull, UpdateRejected, _Aborted) as problem:
                raise _Failed({self._primary_at: problem}) from None
            except _ReceiptPossible as newer:
                retired = newer.retired
            await self._check_receipt()

    async def _finish(
        self, mark: Mark, applied: list[asyncio.Future[Envelope]], receipt: asyncio.Future[bool]
    ) -> None:
        engine = self._engine
        try:
            await run_all(applied)
            if not await receipt:
                return
            engine.registers.mark_finished(self._id)
            primary = engine.registers.recall(self._primary.slot)
            is_garbage = primary is not None and primary.image is None and not primary.is_reserved
            if is_garbage or len(mark.secondaries) > SECONDARIES_KEPT or is_concealed(mark):
                deadline_ms = engine.store.now_ms() + TIMEOUT_MS
                await engine.recovery.remove_marks(self._primary, {self._id}, deadline_ms)
        finally:
            engine.recovery.in_progress.discard(self._id)

    async def _recover(self, intent: Intent) -> None:
        """Decide a commit whose outcome is unknown, so that others need not wait to do it."""
        engine = self._engine
        try:
            status = await engine.recovery.abort(intent, engine.store.now_ms() + TIMEOUT_MS)
            await run_all(self._release(is_committed=status is CommitStatus.COMMITTED))
        finally:
            engine.recovery.in_progress.discard(self._id)

    def _roll_back(self) -> None:
        """Undo an attempt whose commit was not sent, or certainly failed."""
        engine = self._engine
        for at, prepare in [*self._prepares.items()]:
            prepare.cancel()
            if not prepare.cancelled() and isinstance(
                prepare.exception(), BlockedByIntent | EnvelopeFull | UpdateRejected
            ):
                del self._prepares[at]
        undone = self._release(is_committed=False)
        primary = engine.registers.recall(self._primary.slot)
        if primary is not None and primary.is_reserved and self._primary.table.name:
            deadline_ms = engine.store.now_ms() + TIMEOUT_MS
            undone.append(engine.registers.clean(self._primary, edits.unreserve, deadline_ms))
        engine.background.start(run_all(undone))

    def _release(self, *, is_committed: bool) -> list[asyncio.Future[Envelope]]:
        deadline_ms, recovery = self._engine.store.now_ms() + TIMEOUT_MS, self._engine.recovery
        return [
            recovery.release(self._items[at], self._id, is_committed, deadline_ms)
            for at in self._prepares
        ]

    def _check_marks(self, primary: Envelope | None) -> None:
        if primary is None:
            return
        for token in self._tokens:
            receipt = self._engine.receipts.find_in_marks(primary, token)
            if receipt is not None:
                raise _Committed(receipt)

    async def _check_receipt(self) -> None:
        for token in self._tokens:
            receipt = await self._engine.receipts.find(token, self._deadline_ms)
            if receipt is not None:
                raise _Committed(receipt)


def _reserve(envelope: Envelope) -> Envelope:
    """Make sure that the primary's nonce is stored."""
    return replace(envelope, is_reserved=True) if envelope.is_empty else envelope
