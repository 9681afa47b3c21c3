"""Mutations of the core protocol, and the catalog of all that `Scenario` must detect."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from dynamo.component import AllAgree
from dynamo.config import ConflictRule
from dynamo.coordination.identity import Identity
from dynamo.coordination.reads import query
from dynamo.coordination.reads.pages import Page, RangeResponse, merged_page
from dynamo.coordination.request_ids import REPAIRS, TAG_MASK
from dynamo.coordination.writes.building import plain
from dynamo.coordination.writes.outcomes import NOT_APPLIED, OutcomeCoordinator
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.kernel import cold_reads
from dynamo.kernel.kernel import Kernel
from dynamo.kernel.read_sets import ReadSet, find_read_set
from dynamo.kernel.requests import RequestRouter
from dynamo.merkle.forest import Forest
from dynamo.messages.events import Ack, Send, Source
from dynamo.messages.kv import REPLICA_RECORD, ReplicaPut, ReplicaRecord, ReplicaRefused
from dynamo.model.types import Actor, NodeId
from dynamo.records import record as records
from dynamo.records.record import CausalContext, Record, RetryWindow, Value
from dynamo.repair.gc import tombstones
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.gc.tombstones import TombstoneGc
from dynamo.repair.handoff.delivery import HintDelivery
from dynamo.repair.handoff.hints import Hint, HintStore, hint_key
from dynamo.repair.handoff.transfers import Transfers
from dynamo.repair.recovery.boot import Boot, boot
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.replica.replica import Replica
from dynamo.ring.joint import Rings
from dynamo.storage.table import checkpoint
from dynamo.testing.checkers.history import Write
from dynamo.testing.cluster import node
from dynamo.testing.cluster.disk import SimulatedFiles
from dynamo.testing.cluster.store import Store
from dynamo.testing.runner.scenario import TABLES, TIMING, Scenario, ScenarioConfig
from dynamo.testing.workloads.client import Client
from dynamo.testing.workloads.workload import Mix
from mutations import batches, clones, documents, reads, repairs, tables, ttl, watches
from mutations.mutation import READ_ONE, SLOW_REPAIR, SMALL, Mutation
from mutations.mutation import apply_mutation as apply_mutation

# durability


def _acknowledge_before_sync(self: Store) -> None:
    if self._group is None and (group := self.engine.real.take_group()) is not None:
        self._group = self._syncing = group
        self.disk.world.at(self.disk.sync_ms(), self._sync, group)
        self._persisted([token for token in group.tokens if token is not None])


def _finish_sync_silently(self: Store, group: Any) -> None:
    self.engine.real.synced(group)
    self._group = None
    self.kick()


def _sync_nothing(self: SimulatedFiles, handle: int) -> None:
    return None


_slices = checkpoint.Checkpoint.slices


def _position_first(self: checkpoint.Checkpoint) -> Iterator[checkpoint.Slice]:
    def store_position() -> int:
        generation, begun = self._log.first_needed(self._number)
        position = checkpoint.Position(self._number, generation, begun, self._clean)
        checkpoint.write_position(self._table, position)
        return 0

    yield store_position
    yield from _slices(self)


# node identity


def _reuse_counters(
    name: NodeId, incarnation: str, boot_count: int, unclean: int, *rest: Any
) -> Identity:
    identity = Identity(name, incarnation, 1, 0, *rest)
    identity.boot_count = boot_count
    return identity


def _no_gap(disk: Any, owned: Any, bootstrap: bool, wall_ms: int) -> Boot:
    return boot(disk, owned, bootstrap, wall_ms)._replace(unclean_boot=0)


def _reuse_actor(name: NodeId, *rest: Any) -> Identity:
    identity = Identity(name, *rest)
    identity.actor = Actor(f"{name}/000000000")
    return identity


def _nothing_missing(disk: Any, owned: Any, bootstrap: bool, wall_ms: int) -> Boot:
    return boot(disk, owned, bootstrap, wall_ms)._replace(missing=frozenset())


_new_rebuild = Rebuild.__init__


def _one_source(self: Rebuild, *arguments: Any, **options: Any) -> None:
    _new_rebuild(self, *arguments, **options)
    self._quorums = [quorum._replace(w=quorum.n) for quorum in self._quorums]


# replication

_written = records.apply_write


def _bare_dot(
    record: Record, seen: CausalContext, value: Value, *rest: Any, **named: Any
) -> Record:
    after = _written(record, seen, value, *rest, **named)
    return after._replace(values=tuple(v for v in after.values if v.operation == value.operation))


def _overwrite(self: Replica, key: Any, record: bytes, *_: Any, **__: Any) -> tuple[bytes, bool]:
    return record, True


_replica_put = Replica.put


def _repair_overwrites(
    self: Replica, source: Source, message: ReplicaPut, *rest: Any, **named: Any
) -> list[Any]:
    if message.id & TAG_MASK != REPAIRS:
        return _replica_put(self, source, message, *rest, **named)
    self._store.put(message.key, message.record, Ack(source, message.id, None, True))
    return []


def _put_sees_all(record: Record, seen: CausalContext, operation: Any) -> CausalContext:
    return records.reader_context(record)


def _no_operations(one: Any, other: Any) -> dict[Any, int]:
    return {}


def _constant_order(value: Value) -> tuple[int, bytes]:
    return 0, b""


_settle = PutCoordinator._settle


def _agree_too_early(self: PutCoordinator, put: Any) -> list[Any]:
    decisions: list[Any] = _settle(self, put)
    return [*decisions, AllAgree(put.key, put.built.data)] if put.built.gaps else decisions


# quorums

_acknowledge = PutCoordinator.acknowledge


def _count_twice(self: PutCoordinator, node: Any, id: int, *rest: Any, **options: Any) -> list[Any]:
    put = self._open.get(id)
    if put is not None and node not in put.pending:
        put.pending.append(node)
    return _acknowledge(self, node, id, *rest, **options)


_new_kernel = Kernel.__init__


def _always_ready(self: Kernel, *arguments: Any) -> None:
    _new_kernel(self, *arguments)
    self._readable.ready |= self.components.owned


_ship = OutcomeCoordinator._replicate


def _no_fence(self: OutcomeCoordinator, lookup: Any, record: Record, verdict: str, *to: Any) -> Any:
    return verdict == NOT_APPLIED or (yield from _ship(self, lookup, record, verdict, *to))


# tombstone GC


def _covered(*_: Any) -> bool:
    return True


def _never_ordered(state: Any, raw: tuple[Any, ...]) -> ReadSet:
    return find_read_set(state, raw) or ReadSet()


def _always_equal(self: TombstoneGc, name: Any) -> int:
    return 1


# hints

_fill = HintDelivery._fill_window


def _trust_absence(write):
    return write.state.identity.forgotten_up_to(write.partition, non_owner=not write.is_owner)


_hinted_answer = HintStore.get


def _drop_at_once(self: HintDelivery, owner: Any, round_: Any, now_ms: float) -> list[Any]:
    effects: list[Any] = _fill(self, owner, round_, now_ms)
    for request in round_.in_flight.values():
        for hint, _ in request.copies:
            self._hints.delivered(hint)
    return effects


def _answer_without_hint(self: HintStore, source: Source, message: Any) -> Send | None:
    answer = _hinted_answer(self, source, message)
    if answer is not None and isinstance(answer.message, ReplicaRefused):
        return Send(source, ReplicaRecord(REPLICA_RECORD, message.id, None))
    return answer


def _drop_current_hint(self: HintStore, hint: Hint) -> bool:
    newest = self._store.get(hint_key(hint.owner, hint.key))
    return newest is not None and _delivered(self, hint._replace(record=newest))


_delivered = HintStore.delivered

# queries


def _furthest_end(
    answers: list[tuple[NodeId, RangeResponse]],
    rule: ConflictRule,
    window: RetryWindow,
    *,
    reverse: bool,
) -> Page:
    ends = [answer.items[-1][0] for _, answer in answers if answer.more]
    whole = [(node, answer._replace(more=False)) for node, answer in answers]
    page = merged_page(whole, rule, window, reverse=reverse)
    return page._replace(upto=min(ends) if reverse else max(ends)) if ends else page


# the client

_attempt = Client._attempt


def _new_operation(self: Client, write: Write, *rest: Any) -> None:
    if write.attempts:
        self._sequence += 1
        stamp = self._hybrid.next(self.clock.wall_ms())
        write.operation = records.operation_id(stamp, self._session, self._sequence)
    _attempt(self, write, *rest)


_NO_OPERATIONS = Mix._make([0] * len(Mix._fields))
_FAST_GC = replace(TIMING, exchange_interval_ms=200, tombstone_age_ms=300)
_UNSYNCED_CRASHES = SMALL._replace(
    keys=12,
    operations=1500,
    tracks=4,
    kinds=("crash", "slow disk", "slow disk"),
    mix=_NO_OPERATIONS._replace(get=20, put_newest=40, put_blind=2),
)
_LOST_DISKS = SMALL._replace(
    tables=READ_ONE, operations=1500, tracks=1, gap_ms=300.0, kinds=("lost disk",), mix=Mix(get=100)
)
_CRASHES = ScenarioConfig(
    nodes=3, tracks=4, kinds=("crash", "crash", "loss", "delay", "slow disk", "pause")
)
_CHANGES = ScenarioConfig(
    nodes=3,
    tracks=4,
    kinds=("join", "leave", "weight", "partition", "one-way", "crash", "pause", "reordering"),
)

_DELETES = ScenarioConfig(
    nodes=3,
    keys=120,
    tracks=4,
    kinds=("crash", "pause", "loss", "delay", "partition"),
    timing=_FAST_GC,
)

MUTATIONS = {
    "acknowledge before fsync": Mutation(
        "A power loss destroys acknowledged writes.",
        ((Store, "kick", _acknowledge_before_sync), (Store, "_synced", _finish_sync_silently)),
    ),
    "sync that does not sync": Mutation(
        "Log bytes stay in the page cache, and a power loss destroys them.",
        ((SimulatedFiles, "fdatasync", _sync_nothing),),
        seed=2,
    ),
    "checkpoint number before its data": Mutation(
        "After a crash between the two, recovery skips log entries that it needs.",
        ((checkpoint.Checkpoint, "slices", _position_first),),
        _CRASHES,
        seed=1,
    ),
    "dot reissued after a crash": Mutation(
        "A new write reuses a dot, and replicas drop it as known (Riak's kv679).",
        ((node, "Identity", _reuse_counters),),
        _UNSYNCED_CRASHES,
        seed=2,
    ),
    "no gap after an unclean start": Mutation(
        "A restarted coordinator claims to have seen what it shipped and forgot (kv679).",
        ((node, "boot", _no_gap),),
        _UNSYNCED_CRASHES,
        seed=2,
    ),
    "lost disk keeps its incarnation": Mutation(
        "An empty disk issues the dots of the lost one once more.",
        ((node, "Identity", _reuse_actor),),
        SMALL._replace(
            keys=300,
            operations=2500,
            clients=3,
            tracks=1,
            gap_ms=2500.0,
            kinds=("lost disk",),
            timing=_FAST_GC,
            mix=Mix(delete=40),
        ),
    ),
    "lost disk counts at once": Mutation(
        "A node with an empty disk answers reads before it has rebuilt.",
        ((node, "boot", _nothing_missing),),
        _LOST_DISKS,
    ),
    "rebuilding node counts for reads": Mutation(
        "Partitions that are not copied yet count towards R.",
        ((Kernel, "__init__", _always_ready), (RequestRouter, "_is_readable", lambda *_: True)),
        _LOST_DISKS,
    ),
    "rebuilt from one source": Mutation(
        "The single source may lack a write that the lost disk acknowledged.",
        ((Rebuild, "__init__", _one_source),),
        SMALL._replace(
            keys=200,
            operations=2000,
            tracks=3,
            kinds=("lost disk",) + ("flapping",) * 5,
            tables=(replace(SMALL.tables[0], sloppy=False),),
            timing=SLOW_REPAIR,
        ),
        seed=1,
    ),
    "bare dot shipped": Mutation(
        "The history is replicated without the siblings that it covers, so they vanish.",
        ((plain, "apply_write", _bare_dot),),
    ),
    "replica overwrites": Mutation(
        "The last record to arrive wins, instead of being merged.",
        ((Replica, "joined", _overwrite),),
    ),
    "repair overwrites": Mutation(
        "Read repair restores an older record.",
        ((Replica, "put", _repair_overwrites),),
        SMALL._replace(keys=2, kinds=("flapping", "delay")),
    ),
    "put returns a context of unseen siblings": Mutation(
        "The writer's next put replaces what it never saw.",
        ((plain, "writer_context", _put_sees_all),),
    ),
    "merge forgets operations": Mutation(
        "A retry is applied twice, also after its value was replaced.",
        ((records, "_join_states", _no_operations),),
    ),
    "retry as a new operation": Mutation(
        "A client retries under a new id, so its write is applied twice.",
        (
            (Client, "_attempt", _new_operation),
            # This check finds a write by its id, and the history keeps only the last one.
            (Scenario, "check_reported_outcome", lambda *_: None),
        ),
    ),
    "lww by arrival": Mutation(
        "Replicas keep whichever value they met first.",
        ((records, "_lww_order", _constant_order),),
    ),
    "gaps closed too early": Mutation(
        "A gap is declared seen although a replica may hold something in it.",
        ((PutCoordinator, "_settle", _agree_too_early),),
        _UNSYNCED_CRASHES._replace(kinds=("crash", "slow disk", "flapping")),
        seed=1,
    ),
    "acknowledgement counted twice": Mutation(
        "A message that arrives twice makes a quorum of one.",
        ((PutCoordinator, "acknowledge", _count_twice),),
        seed=9,
    ),
    "one side's quorum counts during a move": Mutation(
        "Writes of a ring change are on too few of the owners before or after it.",
        ((Rings, "is_moving", lambda *_: False),),
        _CHANGES,
    ),
    "ring change ends before its transfers": Mutation(
        "A change ends while a new owner still lacks what only former owners hold.",
        ((Transfers, "lacking", lambda _: {}),),
        SMALL._replace(
            spares=2,
            keys=200,
            tables=(replace(TABLES[0], n=2, r=1, w=2),),
            operations=2500,
            clients=6,
            tracks=2,
            gap_ms=400.0,
            kinds=("join", "leave"),
            timing=SLOW_REPAIR,
            mix=Mix(get=100),
        ),
    ),
    "hint dropped before its owner has it": Mutation(
        "If the owner crashes, an acknowledged copy is lost.",
        ((HintDelivery, "_fill_window", _drop_at_once),),
    ),
    "newer hint dropped with the delivered one": Mutation(
        "A write merged into a hint during its delivery is deleted with it.",
        ((HintStore, "delivered", _drop_current_hint),),
        SMALL._replace(
            nodes=4, keys=2, tables=TABLES[2:3], tracks=5, kinds=("flapping", "loss", "slow disk")
        ),
    ),
    "fallback without a hint counts for reads": Mutation(
        "A fallback node reports not found for an item that the owner has.",
        ((HintStore, "get", _answer_without_hint),),
        SMALL._replace(
            nodes=5,
            operations=1500,
            tables=(replace(TABLES[2], n=2, r=1, w=2),),
            kinds=("partition",),
            tracks=1,
            gap_ms=300.0,
            mix=_NO_OPERATIONS._replace(get=100, put_newest=3),
        ),
    ),
    "fallback reuses its history after handoff": Mutation(
        "A non-owner coordinator's later write covers an earlier one that it never read.",
        ((Identity, "forget", lambda *_: None), (plain, "find_forgotten", _trust_absence)),
        SMALL._replace(
            keys=16,
            tracks=1,
            early_outcomes=0.0,
            clients=4,
            kinds=("partition",),
            gap_ms=600.0,
            tables=(replace(TABLES[2], n=2, r=2, w=1),),
            mix=_NO_OPERATIONS._replace(get=15, put_blind=5),
            operations=2500,
        ),
    ),
    "page ends where the furthest answer does": Mutation(
        "A query skips items that other replicas hold before that key.",
        ((query, "merged_page", _furthest_end),),
        SMALL._replace(
            operations=100, clients=2, query_clients=6, kinds=("flapping",), timing=SLOW_REPAIR
        ),
        seed=1,
    ),
    "not applied without a fence": Mutation(
        "A write in flight takes effect after it was reported as not applied.",
        ((OutcomeCoordinator, "_replicate", _no_fence),),
        ScenarioConfig(early_outcomes=0.5),
    ),
    "removal by clock": Mutation(
        "A tombstone is collected by age, and a stale replica restores the value.",
        ((tombstones, "covers", _covered),),
        _DELETES,
    ),
    "stable vector advanced without comparing": Mutation(
        "A replica treats a write that it never received as deleted.",
        ((TombstoneGc, "_root", _always_equal),),
        _DELETES,
        seed=7,
    ),
    "merkle journal not replayed": Mutation(
        "After a crash the trees lack the writes since the last checkpoint.",
        ((Forest, "replay", lambda *_: None),),
        SMALL._replace(kinds=("crash",)),
    ),
    **ttl.MUTATIONS,
    **repairs.MUTATIONS,
    **reads.MUTATIONS,
    **documents.MUTATIONS,
    **watches.MUTATIONS,
    **batches.MUTATIONS,
    **tables.MUTATIONS,
    **clones.MUTATIONS,
}

RARE = {
    "floor left behind by a copy": Mutation(
        "The next owner reports an applied delete as not applied.",
        ((StableVectors, "floors", lambda *_: ()),),
    ),
    "parked requests overtaken by any message": Mutation(
        "A link's epochs and requests are handled out of order.",
        ((cold_reads, "find_read_set", _never_ordered),),
    ),
}
"""Mutations that random runs almost never expose; directed tests apply them."""
