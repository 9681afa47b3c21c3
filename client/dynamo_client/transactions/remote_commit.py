"""Repeats a write at the nodes' transaction service until its outcome is known.

Invariant: all attempts of a write have one token, so at most one of them commits. While one is
unanswered, only a commit or a replay is final: the attempt may still succeed where others failed.

A write without a caller's token gets a random one. Not in a cluster with regions, where tokens
cross the WAN, and not on a full disk, which has no room for them: there it is sent once.

See design/transactions.md#the-transaction-service.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from dynamo.errors import Code, DynamoError, Failure, OutcomeUnknown, Unavailable
from dynamo.operations.overload import is_disk_full
from dynamo.transactions.engine.registers import ItemBackoff
from dynamo.transactions.service.requests import Change, Outcome, Write, is_only_checks
from dynamo.transactions.storage.port import Store
from dynamo.transactions.values import Written

TOKEN_BYTES = 16
_REPLAYED = Failure(Code.NOT_SERVING, "the node found a new token already committed")


class RemoteCommit:
    def __init__(
        self,
        write: Callable[[Write], Awaitable[Outcome]],
        store: Store,
        deadline_ms: float,
        token: bytes,
        fingerprint: bytes,
    ) -> None:
        """`token` is the caller's, or empty."""
        self._write, self._store, self._backoff = (write, store, ItemBackoff(store, deadline_ms))
        self._token, self._fingerprint, self._is_callers = token, fingerprint, bool(token)
        self._unanswered: dict[tuple[Change, ...], list[Written]] = {}
        """The changes that may have been committed, with their results."""
        self._unknown: OutcomeUnknown | None = None

    @property
    def may_be_replayed(self) -> bool:
        """Whether an earlier attempt or call may have committed the token."""
        return self._is_callers or bool(self._unanswered)

    async def send(self, changes: tuple[Change, ...], results: list[Written]) -> Outcome:
        """Return the first response. `results` are what `find_replayed` gives for these changes."""
        if not self.may_be_replayed:
            needs_token = not (self._store.has_regions or is_only_checks(changes))
            self._token = self._store.random.randbytes(TOKEN_BYTES) if needs_token else b""
        while True:
            try:
                return await self._write(Write(changes, self._token, self._fingerprint))
            except OutcomeUnknown as error:
                self._unanswered[changes], self._unknown = results, error
                if not (self._token and await self._backoff.wait()):
                    raise
            except Unavailable as error:
                if self.may_be_replayed or not (self._token and is_disk_full(error)):
                    raise
                self._token = b""

    def find_replayed(self) -> list[Written]:
        """Return the results of the attempt that committed, or raise OutcomeUnknown."""
        if len(self._unanswered) != 1:
            raise self._unknown or OutcomeUnknown(_REPLAYED, "")
        return next(iter(self._unanswered.values()))

    @contextmanager
    def keeping_outcome_open(self) -> Iterator[None]:
        """Turn an error into OutcomeUnknown if an earlier attempt may yet commit."""
        try:
            yield
        except DynamoError as error:
            if self._unknown is None or error is self._unknown:
                raise
            raise self._unknown from error
