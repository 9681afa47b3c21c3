"""Linearizable reads of strong items straight from their owners (design/requests.md#strong-reads).

    items with the same owners ─▶ one owner for values, the rest of a majority for ballots

Invariant: a value is returned only if a majority of one epoch's owners report its ballot, in
response to messages that were sent after the read was issued. In any other case the caller asks a
coordinator, which can wait for a sync, decide an expiry or complete an unfinished write.

Owners are chosen, hedged and replaced as in a plain read.
"""

from typing import Any, Final, TypeAlias

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.register_reads import (
    BALLOTS,
    REGISTER_GETS,
    REGISTER_VOTES,
    VALUES,
    VALUES_AGAIN,
)
from dynamo.messages.registry import parse
from dynamo.model.keys import partition_of_key
from dynamo.model.placements import count_owners
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, TableId
from dynamo.protocol import V_REGISTER_READS
from dynamo.wire import Message
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.quorum_read import SILENT_MS, ReplicaRead

Outcome: TypeAlias = Any
"""An item's (payload, changes, expires_ms, ballot), a final `Failure`, or None if a coordinator
must read it. The tuple is a plain one, because a response's fields are zipped in one call."""

UNREAD: Final = object()
"""The outcome of a coalesced read that must be sent again by itself."""


def find_direct_table(router: Router, id: TableId) -> TableConfig | None:
    """Return a table's current settings, or None unless its quorum is any R owners, a majority."""
    view = router.view
    table = view.tables.get(id)
    return table if table and table.is_strong and view.rings.has_plain_quorums(table) else None


class RegisterRead(ReplicaRead):
    """Reads items with the same owners. `list_outcomes` interprets its result."""

    __slots__ = ("_ballots", "_values", "keys")

    def __init__(
        self,
        router: Router,
        table: TableConfig,
        keys: list[ItemKey],
        quorum: int,
        deadline_ms: float,
        future: Future | None = None,
    ) -> None:
        """`table` is what `find_direct_table` has returned, without an `await` since."""
        partition = partition_of_key(keys[0])
        super().__init__(router, keys[0], partition, table, quorum, deadline_ms, future)
        self.keys = keys
        self._ballots: list[tuple[Any, ...]] = []
        self._values: Any = None

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        """Handle an owner's votes or rejection."""
        response: Any = parse(message)
        if message[0] != REGISTER_VOTES:
            self._handle_rejection(peer, response, now_ms)
            return
        if peer not in self._sent_ms or self._replace_if_behind(peer, now_ms):
            return
        ballots: tuple[Any, ...] = response.ballots
        has_values = peer not in self._digest_peers
        if len(ballots) > len(self.keys) or (has_values and not response.payloads):
            raise ProtocolViolation("the votes do not match the request")
        took_ms = now_ms - self._sent_ms.pop(peer)
        peer.record_response(took_ms)
        if ballots.count(None) == len(self.keys):
            self._read.refuse(peer.node, "has no vote")
            self.advance(now_ms)
            return
        self._ballots.append(ballots)
        if has_values:
            self._values = response
        if self._read.answer(peer.node, None):
            self._calls.hedging.record_response(took_ms - peer.rtt_ms)
            self._calls.finish(self, compare_ballots(self._values, self._ballots))

    def _rank_owners(self, now_ms: float) -> list[Peer]:
        """Leave out the owners of earlier releases, and those that are out of reach."""
        if len(self._router.owners(self._partition, self._n)) != count_owners(self._n):
            return []
        return [
            peer
            for peer in super()._rank_owners(now_ms)
            if peer.link is not None
            and peer.link.version >= V_REGISTER_READS
            and not (peer.waiting_since_ms and self._is_out_of_reach(peer, now_ms))
        ]

    def _send(self, peer: Peer, now_ms: float, known: bytes | None) -> None:
        self._sent_ms[peer] = now_ms
        wanted = BALLOTS
        if known is None:
            wanted, self.is_counted = VALUES_AGAIN if self.is_counted else VALUES, True
        request = REGISTER_GETS, self.id, wanted, self.keys, self._router.view.rings.epoch
        peer.send_read(request, self.deadline_ms, now_ms)

    def _is_cut_off(self, now_ms: float) -> bool:
        """Return whether the majority depends on an owner that is out of reach."""
        lost = len([peer for peer in self._sent_ms if self._is_out_of_reach(peer, now_ms)])
        return lost > 0 and self._read.short_by + lost > len(self._rank_owners(now_ms))

    def _is_out_of_reach(self, peer: Peer, now_ms: float) -> bool:
        """If every node is silent, a coordinator would only add to their load."""
        if not 0 < peer.waiting_since_ms <= now_ms - SILENT_MS - peer.rtt_ms:
            return False
        other = self._router.pick_any()
        return other is not None and not other.is_silent(now_ms)

    def _park_or_fail(self) -> None:
        self._fail(Code.QUORUM_NOT_REACHED, "", ())


def compare_ballots(values: Any, votes: list[tuple[Any, ...]]) -> list[Outcome]:
    """Return the outcomes of the response that has the `values`, given a majority's ballots."""
    ballots, changes, payloads, expiries = values[2:]
    found: list[Outcome] = list(zip(payloads, changes, expiries, ballots, strict=True))
    for other in votes:
        if other != ballots or None in other:
            del found[len(other) :]
            for at in range(len(found)):
                if other[at] is None or other[at] != ballots[at]:
                    found[at] = None
    return found


def list_outcomes(result: Any, count: int) -> list[Outcome]:
    """Return the outcomes of a read of `count` items. Those that did not fit are left off."""
    if type(result) is not Failure:
        outcomes: list[Outcome] = result
        return outcomes
    needs_coordinator = result.code in (Code.QUORUM_NOT_REACHED, Code.WRONG_RING)
    return [None if needs_coordinator else result] * count


class RegisterGroup:
    """Concurrent gets that share a `RegisterRead`, for whose future this stands in."""

    __slots__ = ("_calls", "_keys", "_read", "first_deadline_ms", "futures")

    def __init__(
        self, router: Router, table: TableConfig, key: ItemKey, quorum: int, deadline_ms: float
    ) -> None:
        """`key` is any of the items, for its owners."""
        stand_in: Any = self
        self._calls, self.first_deadline_ms = router.calls, deadline_ms
        self._keys: list[ItemKey] = []
        self.futures: list[Future] = []
        self._read: RegisterRead | None = RegisterRead(
            router, table, [key], quorum, deadline_ms, stand_in
        )

    def add(self, key: ItemKey, deadline_ms: float) -> Future:
        """Add an item before the group begins. Its future gets an `Outcome`, or UNREAD."""
        read, future = self._read, self._calls.future()
        assert read is not None, "a group that has been sent takes no more items"
        self._keys.append(key)
        self.futures.append(future)
        if deadline_ms > read.deadline_ms:
            read.deadline_ms = deadline_ms
        return future

    def begin(self, now_ms: float) -> None:
        """Send the group, unless the client has no room for it."""
        calls, read, count = self._calls, self._read, len(self._keys)
        assert read is not None, "a group begins once"
        calls.grouped_reads += count
        if calls.grouped_reads > IN_FLIGHT_MAX or calls.failure is not None:
            self.set_result([])
            return
        read.keys = self._keys
        calls.hedging.budget.earn()
        calls.begin(read, now_ms)

    def done(self) -> bool:
        return self._read is None

    def result(self) -> None:
        return None

    def set_result(self, result: Any) -> None:
        self._read = None
        self._calls.grouped_reads -= len(self._keys)
        outcomes = list_outcomes(result, len(self._keys))
        for at, future in enumerate(self.futures):
            if not future.done():
                future.set_result(outcomes[at] if at < len(outcomes) else UNREAD)
