"""The background work that every node has, put together (`dynamo.component`).

rebuild · handoff · exchange · collection · strays · closing · lookout, in the order of their turns;
and what serves clients beside puts and gets: touches, queries and watches, with the parts of
replicas in them, and snapshots, taken and restored
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from dynamo.component import Component, ComponentSet
from dynamo.coordination.decisions import CLOSING, HANDOFF, STRAYS, STRONG, RequestIds
from dynamo.coordination.reads.query import QueryCoordinator
from dynamo.coordination.reads.watch import WatchCoordinator
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.touch import TouchCoordinator
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.membership.swim.peer_health import Signs
from dynamo.membership.swim.service import SwimService
from dynamo.messages.events import Source
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.records.record import RetryWindow
from dynamo.repair.anti_entropy.service import AntiEntropy
from dynamo.repair.backup.restore import RestoreService
from dynamo.repair.backup.snapshot import Snapshots
from dynamo.repair.gc.history_gaps import GapCompaction
from dynamo.repair.gc.safety_check import GcSafetyCheck
from dynamo.repair.gc.tombstones import TombstoneGc
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.repair.handoff.delivery import Handoff
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.handoff.hints import Hints
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.repair.state import RepairState
from dynamo.repair.throttle import BackgroundThrottle
from dynamo.replica.change_reader import ChangeReader
from dynamo.replica.range_reader import RangeReader
from dynamo.replica.replica import Replica
from dynamo.strong.acceptor_store import Acceptors
from dynamo.strong.page_votes import PageVotes
from dynamo.strong.register_cleanup import RegisterCleanup
from dynamo.strong.service import StrongCoordinator
from dynamo.strong.ttl_reaper import StrongTtlReaper
from dynamo.util.rng import SeededRng


class Components(NamedTuple):
    """All of them."""

    rebuild: Rebuild
    handoff: Handoff
    exchange: AntiEntropy
    collection: TombstoneGc
    strays: FormerOwnerHandoff
    closing: GapCompaction
    swim: SwimService
    spans: RangeReader
    queries: QueryCoordinator
    snapshots: Snapshots
    restoring: RestoreService
    changes: ChangeReader
    watches: WatchCoordinator
    touches: TouchCoordinator


def hints_of(scope: CoordinatorState, store: RecordStore) -> Hints:
    """What this node keeps for others; past the hash trees, straight in its store."""
    bound = scope.config.node(scope.me).limits.hints_bytes_max
    return Hints(
        scope.me,
        scope.rings,
        store,
        scope.tables,
        scope.window,
        bound,
        scope.metrics,
        scope.identity.hint_dropped,
    )


def parts_of(
    scope: CoordinatorState,
    known: RepairState,
    hints: Hints,
    replica: Replica,
    ready: AbstractSet[PartitionId],
    missing: frozenset[PartitionId],
    wall_ms: Callable[[], int],
    swim: SwimService | None,
    holds: Callable[[NodeId], bool],
    acceptors: Acceptors,
) -> Components:
    """`ready`: the partitions that count, at any moment; `missing`: those to be rebuilt; `swim`:
    that of the ring before, if there is one; `holds`: whether a node is known to hold this epoch;
    `acceptors`: this node as an owner of strong items."""
    config, identity, peers, trees = scope.config, scope.identity, scope.peers, known.trees
    first = identity.first_request()
    next_id = RequestIds(0, first).next
    rebuild = Rebuild(
        scope.me,
        scope.ring,
        config.tables,
        missing,
        next_id,
        lambda: trees.refusal() is None,
        scope.rings.given_up,
        holds,
    )
    handoff = Handoff(hints, HANDOFF, RequestIds(HANDOFF, first).next, peers.up, replica.absorb)
    repair = (known, config.timing, ready)
    exchange = AntiEntropy(*repair, replica.absorb, next_id, scope.metrics)
    votes = PageVotes(trees, lambda: peers.clocks.earliest_ms(wall_ms()))
    serving = _serving(scope, known, hints, replica, ready, acceptors, votes)
    removes = config.node(scope.me).durability == "fsync" and scope.rings.target is None
    bystanders = GcSafetyCheck(known.writer, scope.rings, trees, hints, scope.tables)
    may_remove = serving.restoring.is_over if removes else _never
    burials = _burials_of(scope, known, wall_ms, serving.restoring)
    collection = TombstoneGc(
        *repair, wall_ms, scope.metrics, may_remove, first, bystanders, burials
    )

    def forget(partition: PartitionId) -> None:
        identity.forget(partition)
        scope.denied.renew(wall_ms())

    strays = FormerOwnerHandoff(
        scope.me,
        scope.rings,
        trees,
        STRAYS,
        RequestIds(STRAYS, first).next,
        float(config.timing.exchange_interval_ms),
        scope.metrics,
        forget,
    )
    closing = GapCompaction(
        scope.me,
        scope.rings,
        scope.tables,
        CLOSING,
        RequestIds(CLOSING, first).next,
        peers.up,
        hints.everything,
        replica.make_whole,
    )
    ring, start = ([*scope.rings.members], scope.ring.epoch), identity.epoch
    signs = Signs(peers.words, peers.silent, peers.held)
    new = (scope.me, *ring, start, first, signs, config.timing, scope.metrics, peers.clocks)
    swim = swim or SwimService(*new)
    swim.ring_changed(*ring)
    return Components(rebuild, handoff, exchange, collection, strays, closing, swim, *serving)


def governed(
    scope: CoordinatorState, parts: Sequence[Component], in_flight: Callable[[], int]
) -> ComponentSet:
    """All parts of a node, and over those that can go slower its governor."""
    paced = {part.kind: part for part in parts if part.kind}
    latencies = scope.metrics.put_ok, scope.metrics.get_ok
    share_min = scope.config.node(scope.me).limits.background_share_min
    least = {kind: part.share_min for kind, part in paced.items()}
    return ComponentSet([*parts, BackgroundThrottle(latencies, in_flight, paced, share_min, least)])


def _never() -> bool:
    return False


class _Serving(NamedTuple):
    """What serves clients beside puts and gets."""

    spans: RangeReader
    queries: QueryCoordinator
    snapshots: Snapshots
    restoring: RestoreService
    changes: ChangeReader
    watches: WatchCoordinator
    touches: TouchCoordinator


def _serving(
    scope: CoordinatorState,
    known: RepairState,
    hints: Hints,
    replica: Replica,
    ready: AbstractSet[PartitionId],
    acceptors: Acceptors,
    votes: PageVotes,
) -> _Serving:
    trees, epoch, changing = known.trees, scope.ring.epoch, scope.rings.target is not None
    strong = frozenset(table.id for table in scope.config.tables if table.is_strong)

    def restore(key: ItemKey, record: bytes) -> bool:
        into = acceptors.copy if table_of_key(key) in strong else replica.absorb
        return into(key, record)

    return _Serving(
        RangeReader(
            trees, ready, scope.owns, replica.damaged, strong, acceptors.abstains, votes, epoch
        ),
        QueryCoordinator(scope, votes),
        Snapshots(trees, epoch, known.writer.actor, ready, hints.kept),
        RestoreService(
            trees,
            known.writer.actor,
            epoch,
            changing,
            scope.is_mine,
            restore,
            known.settled.begins_at,
        ),
        ChangeReader(
            trees,
            known.writer.actor,
            scope.metrics,
            strong,
            lambda key: acceptors.held(key).accepted[:],
        ),
        WatchCoordinator(scope),
        TouchCoordinator(scope, ready),
    )


def _burials_of(
    scope: CoordinatorState,
    known: RepairState,
    wall_ms: Callable[[], int],
    restoring: RestoreService,
) -> TtlReaper:
    """What is over by the hindmost clock that was heard of, less the skew, is over by all."""
    clocks = scope.peers.clocks
    return TtlReaper(
        known.trees,
        known.in_sync,
        scope.identity,
        scope.tables,
        scope.window,
        lambda: clocks.earliest_ms(wall_ms()) - scope.timing.skew_ms_max,
        scope.metrics,
        restoring.is_over if scope.rings.target is None else _never,
    )


def vouching(
    scope: CoordinatorState, reconfiguration: ReconfigurationManager | None
) -> Callable[[Source, PartitionId], bool]:
    """Whether who copies a partition from here may count that as one of N-W+1 sources.

    Where items are strong, a life that no epoch has named yet may lack what was decided with a late
    vote of the life before. So it counts only for who copies from all other owners as well."""
    tables = [table for table in scope.config.tables if table.is_strong]

    def vouches(source: Source, partition: PartitionId) -> bool:
        if reconfiguration is None or reconfiguration.is_voter:
            return True
        return all(
            len({*scope.ring.preference_list(partition, table.n)} - {source})
            <= table.n - table.w_least + 1
            for table in tables
        )

    return vouches


def strong_of(
    scope: CoordinatorState,
    store: RecordStore,
    ready: AbstractSet[PartitionId],
    wall_ms: Callable[[], int],
    is_voter: bool,
    damaged: list[ItemKey],
) -> tuple[Acceptors, StrongCoordinator, tuple[RegisterCleanup, StrongTtlReaper]]:
    """This node as an owner, a proposer and a former owner of strong items, and who sees to values
    that end.

    `ready`: the partitions of which it holds all that was decided; `is_voter`: whether it remembers
    all of its votes; `damaged`: takes what is to be mended."""
    identity, limits = scope.identity, scope.limits
    may_forget = scope.config.node(scope.me).durability == "interval"

    def abstains(partition: PartitionId) -> str:
        if may_forget:
            return "does not sync what it promises"
        if not is_voter:
            return "has no vote in this epoch yet"
        return "" if partition in ready else "rebuilding or not an owner"

    def hindmost_ms() -> int:
        return scope.peers.clocks.earliest_ms(wall_ms())

    acceptors = Acceptors(scope.ring.epoch, identity.actor, store, abstains, damaged)
    first = identity.first_request()
    strong = StrongCoordinator(
        scope,
        f"{identity.actor} {identity.epoch}",
        acceptors.held,
        STRONG,
        RequestIds(STRONG, first).next,
        SeededRng(first).below,
        RetryWindow(limits.operations_max, limits.retry_window_ms),
        hindmost_ms,
    )
    held = scope.me, scope.rings, scope.config.tables, store
    interval_ms = float(scope.timing.exchange_interval_ms)
    endings = StrongTtlReaper(*held, interval_ms, hindmost_ms, strong.mend)
    return acceptors, strong, (RegisterCleanup(*held), endings)
