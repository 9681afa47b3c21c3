"""Linearizable reads of strong items straight from their owners (design/requests.md#strong-reads).

    an item ─▶ one owner for its value, the rest of a majority for their ballots

Invariant: a value is returned only if a majority of one epoch's owners report its ballot, in
response to messages that were sent after the read was issued. In any other case the caller asks a
coordinator, which can wait for a sync, decide an expiry or complete an unfinished write.

Owners are chosen, hedged and replaced as in a plain read.
"""

from typing import Any, TypeAlias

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
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._requests.batch.formats import REGISTERS
from dynamo_client._requests.quorum_read import SILENT_MS, ReplicaRead

Outcome: TypeAlias = Any
"""An item's (payload, changes, expires_ms, ballot), a final `Failure`, or None if a coordinator
must read it. The tuple is a plain one, because a response's fields are zipped in one call."""


def find_direct_table(router: Router, id: TableId) -> TableConfig | None:
    """Return a table's current settings, or None unless its quorum is any R owners, a majority."""
    view = router.view
    table = view.tables.get(id)
    return table if table and table.is_strong and view.rings.has_plain_quorums(table) else None


class RegisterRead(ReplicaRead):
    """Reads one item. `to_outcome` interprets its result."""

    __slots__ = ("_ballots", "_value")

    def __init__(
        self,
        router: Router,
        table: TableConfig,
        key: ItemKey,
        deadline_ms: float,
    ) -> None:
        """`table` is what `find_direct_table` has returned, without an `await` since."""
        super().__init__(router, key, partition_of_key(key), table, table.r, deadline_ms)
        self._ballots: list[Any] = []
        self._value: Outcome = None

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        """Handle an owner's votes or rejection."""
        response: Any = parse(message)
        if message[0] != REGISTER_VOTES:
            self._handle_rejection(peer, response, now_ms)
            return
        if peer not in self._sent_ms or self._replace_if_behind(peer, now_ms):
            return
        ballots, values, refused = REGISTERS.unpack(response, int(peer in self._digest_peers))
        if len(ballots) != 1:
            raise ProtocolViolation("the votes do not match the request")
        took_ms = now_ms - self._sent_ms.pop(peer)
        peer.record_response(took_ms)
        if refused:
            self._read.refuse(peer.node, "has no vote")
            self.advance(now_ms)
            return
        self._ballots += ballots
        if values:
            self._value = values[0]
        if self._read.answer(peer.node, None):
            self._calls.hedging.record_response(took_ms - peer.rtt_ms)
            self._calls.finish(self, self._value if len({*self._ballots}) == 1 else None)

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
        request = REGISTER_GETS, self.id, wanted, (self.key,), self._router.view.rings.epoch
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


def to_outcome(result: Any) -> Outcome:
    """Return a `RegisterRead`'s result, or None for a failure that a coordinator may avoid."""
    if type(result) is Failure and result.code in (Code.QUORUM_NOT_REACHED, Code.WRONG_RING):
        return None
    return result
