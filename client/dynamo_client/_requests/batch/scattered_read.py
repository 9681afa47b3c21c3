"""Reads many items from their owners, with one message to each node (design/requests.md#batches).

    rank the nodes once ─▶ each item's best owner sends its value, and R - 1 others its version
    an owner refuses, is lost, slow or catching up ─▶ its items' next owners send their values

Invariant: a value is reported only if a quorum of its owners in one ring returned the same version,
in response to this read. Any other item is UNRESOLVED, and its caller repeats it as a single read,
which can merge, repair and use a coordinator.

`formats` has the messages of plain and strong tables.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter
from typing import Any, Final, TypeAlias

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.kv import REPLICA_REFUSED
from dynamo.messages.registry import parse
from dynamo.model.placements import count_owners
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ring.quorums import OwnerQuorum
from dynamo.wire import Message
from dynamo_client._cluster.attempt import Attempt
from dynamo_client._cluster.calls import ID_BITS, RECHECK_MS
from dynamo_client._cluster.catching_up import list_avoided
from dynamo_client._cluster.failover_timer import ITEM_ALLOWANCE_MS, SPEEDUP_MIN, FailoverTerms
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router, describe_unreachable
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.coordinators import group_by_owners
from dynamo_client._requests.batch.formats import RECORDS, REGISTERS
from dynamo_client._requests.quorum_read import SILENT_MS, rank_owners

UNRESOLVED: Final = object()
"""The outcome of an item whose owners disagree, or are too few."""
UNREAD: Final = object()
"""The outcome of an item that did not fit a response, after the read's limit of bytes."""

_PartId: TypeAlias = tuple[Peer, int]
"""A node, and the id of a message to it."""

_TIMED_OUT: Final = Failure(Code.DEADLINE_EXCEEDED, "the request timed out")
_rank = attrgetter("rtt_ms", "score", "node")


def count_owner_groups(router: Router, table: TableConfig) -> int:
    """Return how many disjoint sets of owners the nodes make; each gets that share of the items."""
    return max(1, len(router.links.peers) // table.n)


class _Part(Attempt):
    """One message. It asks for the versions of its first `brief` items, and the others' values."""

    is_overdue: bool = False
    """Whether other owners have been asked in its place. Its response still counts."""

    def __init__(self, peer: Peer, items: list[int], brief: int, sent_ms: float) -> None:
        Attempt.__init__(self, peer, sent_ms)
        self.items = items
        self.brief = brief


class ScatteredRead:
    """Resolves to True, or to the `Failure` of the items that are still in `votes`."""

    bytes_max: int = 0
    """Until it has received so much, the read asks again for what did not fit a response."""
    is_hedged: bool = False
    """Whether it is hedged like a single read, and not only failed over."""
    prefers_first_owners: bool = False
    _has_hedged: bool = False

    def __init__(
        self,
        router: Router,
        table: TableConfig,
        r: int,
        deadline_ms: float,
        keys: list[ItemKey],
        partitions: list[PartitionId],
        report: Callable[[int, Any], object],
        future: Future | None = None,
    ) -> None:
        """`table` must come from the router's current view.

        `report` gets an item's position and outcome as soon as that is known, and at most once.
        An outcome is a value, UNRESOLVED, UNREAD or the `Failure` of a timeout.
        """
        self.id = 0
        self.deadline_ms = deadline_ms
        self.future: Future = router.calls.future() if future is None else future
        self._router = router
        self._calls = router.calls
        self._rings = router.view.rings
        self._generation = router.generation
        self._table = table
        self._r = r
        self._is_plain = self._rings.has_plain_quorums(table)
        self._format = REGISTERS if table.is_strong else RECORDS
        self._keys = keys
        self._partitions = partitions
        self._report = report
        self.votes: dict[int, dict[NodeId, Any]] = {at: {} for at in range(len(keys))}
        """For each item without an outcome, the version that each owner has returned."""
        self._values: dict[int, Any] = {}
        self.parts: list[_Part] = []
        self._pending: dict[_PartId, _Part] = {}

    def continue_sent(self, sent_ms: dict[Peer, float], hedge_ms: float) -> None:
        """In place of `advance`: take over a `FirstRound`, whose first peer returns the value."""
        for peer, at_ms in sent_ms.items():
            part = self._pending[peer, self.id] = _Part(peer, [0], int(bool(self.parts)), at_ms)
            self.parts.append(part)
        self._proceed(hedge_ms)

    def advance(self, now_ms: float) -> None:
        """Send the first round. The nodes are ranked again whenever their messages are full."""
        if now_ms >= self.deadline_ms:
            self._expire()
            return
        if not self._has_current_owners():
            self._give_up([*self.votes], UNRESOLVED)
        count = len(self.votes)
        step = ITEMS_AT_ONCE_MAX * count_owner_groups(self._router, self._table)
        for first in range(0, count, step):
            self._ask_quorums([*range(first, min(first + step, count))], now_ms)
        calls = self._calls
        if self.is_hedged:
            calls.hedging.budget.earn()
            self._proceed(now_ms + calls.hedging.delay_ms)
        else:
            self._proceed(now_ms + calls.compute_probe_delay_ms(self.deadline_ms - now_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        """Handle an owner's values, versions or rejection."""
        id = peer, message[1]
        if (part := self._pending.get(id)) is None:
            return
        response, items = parse(message), part.items
        if message[0] == REPLICA_REFUSED:
            self._router.recheck_ring()
            self._abandon([id], now_ms)
            return
        versions, values, refused = self._format.unpack(response, part.brief)
        count = len(versions)
        if not 0 < count <= len(items):
            raise ProtocolViolation("the response does not match the request")
        took_ms = self._pending.pop(id).record_read(now_ms)
        if refused or peer.behind or count < len(items):
            self._count_some(part, versions, values, refused, now_ms)
        else:
            self._values.update(zip(items[part.brief :], values, strict=True))
            self._count(peer.node, zip(items, versions, strict=True))
        if not self.votes:
            if self.is_hedged:
                self._calls.hedging.record_response(took_ms - peer.rtt_ms)
            else:
                self._calls.update_median(took_ms - peer.rtt_ms)
            self._calls.finish(self, True)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if ids := [id for id, part in self._pending.items() if part.peer is peer]:
            self._abandon(ids, now_ms)

    def on_timer(self, now_ms: float) -> None:
        """Replace slow owners, and stop waiting for those that only this client may not reach."""
        if now_ms >= self.deadline_ms:
            self._expire()
            return
        due_ms, cut_off, slow = now_ms + RECHECK_MS, list[_PartId](), list[int]()
        for id, part in self._pending.items():
            if self.votes.keys().isdisjoint(part.items):
                continue
            if part.is_overdue:
                cut_off += [id] if self._is_lost(part, now_ms) else []
                slow += part.items  # A replacement may have become available.
            elif self._should_replace(part, now_ms):
                part.is_overdue = True
                slow += part.items
            else:
                due_ms = min(due_ms, part.due_ms)
        self._ask_replacements(slow + self._drop(cut_off, now_ms), now_ms)
        self._proceed(due_ms)

    def release(self) -> None:
        if self._pending:
            self._drop([*self._pending], self._calls.now_ms())

    # The first round

    def _has_current_owners(self) -> bool:
        """A strong table's R is a majority only of exactly N owners."""
        router, n = self._router, self._table.serving
        if self._table.is_strong and len(router.owners(self._partitions[0], n)) != count_owners(n):
            return False
        return self._generation == router.generation

    def _ask_quorums(self, items: list[int], now_ms: float) -> None:
        """With one ranking for all items, the worst nodes get no message."""
        router, table, r = self._router, self._table, self._r
        is_usual = self._is_plain and not self.prefers_first_owners
        groups = group_by_owners(router, table, self._partitions, items, in_any_order=is_usual)
        ranked: list[Peer] = []
        if is_usual and (table.id, r) in self._calls.unaffected_reads:
            ranked = self._rank_healthy(frozenset[Peer]().union(*groups), now_ms)
        for_values: defaultdict[Peer, list[int]] = defaultdict(list)
        for_versions: defaultdict[Peer, list[int]] = defaultdict(list)
        for owners, group in groups.items():
            chosen = [*filter(owners.__contains__, ranked)] if ranked else []
            if len(chosen) >= r:
                del chosen[r:]
            elif not (chosen := self._choose_owners(group[0], [], [], [], now_ms) or []):
                self._give_up(group, UNRESOLVED)
                continue
            for_values[chosen[0]] += group
            for peer in chosen[1:]:
                for_versions[peer] += group
        for peer in for_values | for_versions:
            self._send(peer, for_versions[peer], for_values[peer], now_ms, is_repeat=False)

    def _rank_healthy(self, peers: Iterable[Peer], now_ms: float) -> list[Peer]:
        healthy = [
            peer
            for peer in peers
            if peer.link is not None
            and peer.in_flight < IN_FLIGHT_MAX
            and not (peer.is_ejected or (peer.waiting_since_ms and peer.is_silent(now_ms)))
        ]
        return sorted(healthy, key=_rank)

    def _send(
        self, peer: Peer, versions: list[int], values: list[int], now_ms: float, *, is_repeat: bool
    ) -> None:
        """Versions come first in a message, because they always fit the response."""
        if versions and values and not self._format.may_mix:
            self._send(peer, versions, [], now_ms, is_repeat=is_repeat)
            versions = []
        items = versions + values
        while items:
            part = _Part(peer, items[:ITEMS_AT_ONCE_MAX], len(versions[:ITEMS_AT_ONCE_MAX]), now_ms)
            items, versions = items[ITEMS_AT_ONCE_MAX:], versions[ITEMS_AT_ONCE_MAX:]
            id = self.id | len(self.parts) << ID_BITS
            self.parts.append(part)
            self._pending[peer, id] = part
            keys = tuple(map(self._keys.__getitem__, part.items))
            request = self._format.pack(id, keys, part.brief, self._rings.epoch, is_repeat)
            peer.send_read(request, self.deadline_ms, now_ms)

    def _count(self, node: NodeId, versions: Iterable[tuple[int, Any]]) -> None:
        """Record an owner's versions, and report the items whose quorum they complete."""
        votes, values, r = self.votes, self._values, self._r
        for at, version in versions:
            if (seen := votes.get(at)) is None:
                continue
            seen[node] = version
            if len(seen) >= r and (self._is_plain or self._find_quorum(at).is_met(seen)):
                del votes[at]
                self._report(at, values[at] if len({*seen.values()}) == 1 else UNRESOLVED)

    # Faults

    def _count_some(
        self,
        part: _Part,
        versions: Sequence[Any],
        values: Sequence[Any],
        refused: Sequence[int],
        now_ms: float,
    ) -> None:
        """Count a response in which some items are refused, avoided or left off."""
        peer, items, count = part.peer, part.items, len(versions)
        void = {at for index, at in enumerate(items) if index in refused or self._avoids(peer, at)}
        found = zip(items[part.brief :], values, strict=False)
        self._values.update([each for each in found if each[0] not in void])
        votes = zip(items, versions, strict=False)
        self._count(peer.node, [each for each in votes if each[0] not in void])
        if rest := [at for at in items[count:] if at in self.votes and at not in void]:
            if sum(map(self._format.measure, self._values.values())) >= self.bytes_max:
                self._give_up(rest, UNREAD)
            elif peer.link is None or self._generation != self._router.generation:
                void.update(rest)
            else:
                brief = len({*rest}.intersection(items[: part.brief]))
                self._send(peer, rest[:brief], rest[brief:], now_ms, is_repeat=True)
        self._ask_replacements(sorted(void), now_ms)

    def _ask_replacements(self, items: list[int], now_ms: float) -> None:
        """Ask further owners until each item's quorum needs no overdue one, if possible."""
        items = [at for at in dict.fromkeys(items) if at in self.votes]
        if not items or self._generation != self._router.generation:
            self._give_up(items, UNRESOLVED)  # Responses from two rings are a quorum of neither.
            return
        asked = _list_nodes_by_item(self.parts)
        overdue = _list_nodes_by_item([it for it in self._pending.values() if it.is_overdue])
        awaited = _list_nodes_by_item([it for it in self._pending.values() if not it.is_overdue])
        shares: defaultdict[Peer, list[int]] = defaultdict(list)
        for at in items:
            counted = [*self.votes[at], *awaited[at]]
            chosen = self._choose_owners(at, asked[at], counted, overdue[at], now_ms)
            if chosen is None:
                self._give_up([at], UNRESOLVED)
            for peer in chosen or ():
                shares[peer].append(at)
        for peer, share in shares.items():
            self._send(peer, [], share, now_ms, is_repeat=True)

    def _choose_owners(
        self,
        at: int,
        asked: list[NodeId],
        counted: list[NodeId],
        overdue: list[NodeId],
        now_ms: float,
    ) -> list[Peer] | None:
        """Return the owners that make `counted` a quorum, if need be with `overdue`; or None."""
        partition, table = self._partitions[at], self._table
        ranked = rank_owners(self._router, partition, table, self._r, asked, now_ms)
        if self.prefers_first_owners:
            order = self._router.owners(partition, table.serving)
            ranked.sort(key=lambda peer: (peer.is_suspect(now_ms), peer.rtt_ms, order.index(peer)))
        usable = {peer.node: peer for peer in ranked if peer.link is not None}
        chosen = self._find_quorum(at).choose(counted, [*usable, *overdue])
        return None if chosen is None else [usable[node] for node in chosen if node in usable]

    def _find_quorum(self, at: int) -> OwnerQuorum:
        return self._rings.quorum(self._partitions[at], self._table, self._table.serving, self._r)

    def _avoids(self, peer: Peer, at: int) -> bool:
        """Return whether an owner's answer does not count, because it is catching up."""
        if not peer.behind:
            return False
        owners = self._router.owners(self._partitions[at], self._table.serving)
        return peer in list_avoided(self._router, owners, self._table, self._r)

    def _should_replace(self, part: _Part, now_ms: float) -> bool:
        """Hedge once and within the budget, and otherwise follow the failover rule."""
        router, peer, hedging = self._router, part.peer, self._calls.hedging
        is_slow = now_ms >= part.sent_ms + peer.rtt_ms + hedging.delay_ms
        if peer.is_suspect(now_ms):
            hedging.hedges += self._has_spare(part, now_ms)
            return True
        may_hedge = self.is_hedged and is_slow and not self._has_hedged
        if may_hedge and self._has_spare(part, now_ms) and hedging.budget.spend():
            self._has_hedged = True
            hedging.hedges += 1
            return True
        alternative = router.slow_nodes.choose_alternative(peer)
        return part.should_fail_over(router, alternative, self._get_terms, now_ms)

    def _get_terms(self, part: Any) -> FailoverTerms:
        size_ms = ITEM_ALLOWANCE_MS * len(part.items)
        return FailoverTerms(self.deadline_ms, 2 * part.peer.rtt_ms, size_ms)

    def _has_spare(self, part: _Part, now_ms: float) -> bool:
        """Return whether some open item has a responsive owner that has not been asked."""
        router, table, asked = self._router, self._table, _list_nodes_by_item(self.parts)
        for at in self.votes.keys() & part.items:
            spares = rank_owners(router, self._partitions[at], table, self._r, asked[at], now_ms)
            if spares and not spares[0].is_suspect(now_ms):
                return True
        return False

    def _is_lost(self, part: _Part, now_ms: float) -> bool:
        """Return whether single reads could succeed where this message has not.

        They only add load if the node is about as slow for other reads, or if all nodes are silent.
        """
        peer = part.peer
        is_cut_off = 0 < peer.waiting_since_ms <= now_ms - SILENT_MS - peer.rtt_ms
        wait_ms = max((self.deadline_ms - part.sent_ms) / 2, SPEEDUP_MIN * peer.latency_ms)
        if not is_cut_off and now_ms < part.sent_ms + wait_ms:
            return False
        other = self._router.pick_any()
        return other is not None and not other.is_silent(now_ms)

    def _abandon(self, ids: list[_PartId], now_ms: float) -> None:
        self._ask_replacements(self._drop(ids, now_ms), now_ms)
        if not self.votes:
            self._calls.finish(self, True)

    def _drop(self, ids: list[_PartId], now_ms: float) -> list[int]:
        """Stop waiting for messages, and return their items."""
        items: list[int] = []
        for id in ids:
            part = self._pending.pop(id)
            part.abandon_read(now_ms)
            items += part.items
        return items

    def _give_up(self, items: list[int], outcome: object) -> None:
        for at in items:
            del self.votes[at]
            self._report(at, outcome)

    def _proceed(self, wake_ms: float) -> None:
        if self.votes:
            self._calls.wake(self, min(wake_ms, self.deadline_ms))
        else:
            self._calls.finish(self, True)

    def _expire(self) -> None:
        """Give each open item the failure that a single read would have had."""
        asked = _list_nodes_by_item(self.parts)
        awaited = _list_nodes_by_item([*self._pending.values()])
        for at, seen in [*self.votes.items()]:
            owners = self._router.owners(self._partitions[at], self._table.serving)
            causes = tuple([(str(node), "no answer in time") for node in awaited[at]])
            causes += describe_unreachable([it for it in owners if it.node not in asked[at]])
            counts = self._r, len(seen), len({*asked[at]})
            self._give_up([at], Failure(_TIMED_OUT.code, _TIMED_OUT.message, *counts, causes))
        self._calls.finish(self, _TIMED_OUT)


def _list_nodes_by_item(parts: list[_Part]) -> defaultdict[int, list[NodeId]]:
    nodes: defaultdict[int, list[NodeId]] = defaultdict(list)
    for part in parts:
        for at in part.items:
            nodes[at].append(part.peer.node)
    return nodes
