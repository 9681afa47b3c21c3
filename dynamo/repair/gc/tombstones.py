"""Removal of tombstones: by proof that every owner has had them, never by a clock alone.

    sweep: every record of this node, some rows at a time ─▶ tombstones old enough · damaged values
                                                          └▶ values that have ended (burials)
    left?   everybody else has nothing left of the partition (dynamo.repair.gc.safety_check)
    claims: "my tree has this root, I have taken in so much" ─▶ each co-owner
            equal roots: both have taken in what either has ─▶ K rises, and is made durable
            at once where a tombstone went because a co-owner had removed it (dynamo.repair.anti_entropy.merkle_diff)
    settled (dynamo.repair.gc.stable_vectors) covers a tombstone ─▶ removed, logged, at each owner by itself

A member that is away says nothing, so nothing is removed meanwhile; how many wait is a metric. The
age spares what clients may still ask about (`outcome`, retries); it proves nothing.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Any, NamedTuple

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.limits import Timing
from dynamo.merkle.tree import ROOT
from dynamo.messages.anti_entropy import (
    CLAIMS_AT_ONCE_MAX,
    STABLE_VECTOR_REQUEST,
    STABLE_VECTOR_RESPONSE,
    Claim,
    GcSafetyRequest,
    GcSafetyResponse,
    StableVectorRequest,
    StableVectorResponse,
)
from dynamo.messages.events import Effect, Send
from dynamo.metrics import Metrics
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import partition_bounds
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import decode_record
from dynamo.records.record import Record
from dynamo.repair.anti_entropy.trees import ROWS_MAX, TreeName
from dynamo.repair.gc.safety_check import GcSafetyCheck, node_of
from dynamo.repair.gc.stable_vectors import FOREVER, Taken, covers, newest_operation
from dynamo.repair.gc.ttl_reaper import TtlReaper
from dynamo.repair.state import RepairState

SWEEP_PAUSE_MS = 500.0
"""Rest after each slice of the sweep, which takes about 2 ms: a million records in half an hour.
Raising it: tombstones are found later; lowering it: more is taken from the foreground."""
CANDIDATES_MAX = 4096
"""Tombstones that wait for their proof in memory, about 200 bytes each; others are found by a later
sweep."""
DAMAGED_AT_ONCE_MAX = 64
"""Damaged records that one slice of the sweep asks to be repaired; the next asks for others."""
EMPTY_ROOT = 1
"""Claimed for a tree over no items, whose hash is 0: a claim of 0 is about no tree that counts."""

_ENDS_OF_TOMBSTONES = (0x90, 0xC0)
"""How the bytes of a record end that holds no value, or a last one that is none."""


class Damaged(NamedTuple):
    """For the kernel: this item's record cannot be read here; have the other owners send theirs."""

    key: ItemKey


class TombstoneGc(Component):
    """The tombstones of one node that are on their way out, and the sweep that finds them."""

    kind = "sweep"

    def __init__(
        self,
        known: RepairState,
        timing: Timing,
        ready: AbstractSet[PartitionId],
        wall_ms: Callable[[], int],
        metrics: Metrics,
        removes: Callable[[], bool],
        first_round: int,
        bystanders: GcSafetyCheck,
        burials: TtlReaper,
    ) -> None:
        """`removes`: whether what the store calls durable survives a loss of power, and neither a
        change of owners nor a restore is under way; else nothing is vouched for. `first_round`:
        above those of the node's former rings and starts."""
        self._trees, self._in_sync, self._settled, self._writer = known
        self._timing, self._ready = timing, ready
        self._wall_ms, self._metrics, self._removes = wall_ms, metrics, removes
        self._bystanders, self._burials = bystanders, burials
        self._cleared: dict[TreeName, Taken] = {}
        """Of what nobody else has anything left, since before the present round."""
        self._equal: dict[TreeName, set[NodeId]] = {}
        """Which co-owners were found equal in it."""
        self._waiting: dict[TreeName, dict[ItemKey, Record]] = {}
        self._sweep: list[PartitionId] = []
        self._after = ItemKey(b"")
        self._sweep_ms: float | None = None
        self._ask_ms: float | None = None
        self._round, self._losses = first_round, 0
        self._pause_ms = SWEEP_PAUSE_MS

    def pace(self, share: float) -> None:
        """Take this share (above 0, at most 1) of what is taken at full pace."""
        assert 0 < share <= 1, "a pace is a share"
        self._pause_ms = SWEEP_PAUSE_MS / share

    # a background part

    def handlers(self) -> dict[type[Any], Handler]:
        """Claims, and what is left, and what others answer to them."""
        return {
            StableVectorRequest: self._asked,
            StableVectorResponse: self._told,
            GcSafetyRequest: lambda source, asked, _: self._bystanders.asked(source, asked),
            GcSafetyResponse: self._left,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect | Damaged]:
        """A slice of the sweep, and what was found damaged; claims about tombstones that wait."""
        interval_ms = float(self._timing.exchange_interval_ms)
        if self._sweep_ms is None:
            self._sweep_ms = self._ask_ms = now_ms + interval_ms
        if now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + (self._pause_ms if self._swept(up) else interval_ms)
            damaged = islice(self._trees.damaged_keys, DAMAGED_AT_ONCE_MAX)
            return [*self._burials.made(), *(Damaged(ItemKey(key)) for key in damaged)]
        if self._ask_ms is not None and now_ms >= self._ask_ms:
            self._ask_ms = now_ms + interval_ms
            return self._claims(up)
        if behind := self._settled.behind:
            self._settled.behind = set()
            return self._ask(behind, up)
        return []

    def deadline(self) -> float | None:
        """The next slice, or the next claims."""
        if self._sweep_ms is None or self._ask_ms is None or self._settled.behind:
            return 0.0
        return min(self._sweep_ms, self._ask_ms)

    def validate(self) -> None:
        """Assert the bound."""
        assert self._count() <= CANDIDATES_MAX, "too many tombstones wait"

    def status(self, now_ms: float) -> dict[str, Any]:
        """How many are old enough and wait for an owner."""
        return {"tombstones_waiting": self._count()}

    # the sweep

    def _swept(self, up: set[NodeId]) -> bool:
        """Look at the next rows; whether there are more of this sweep."""
        if not self._sweep:
            self._sweep = sorted({partition for partition, _ in self._trees.names()}, reverse=True)
        left = ROWS_MAX
        while left > 0 and self._sweep:
            partition = self._sweep[-1]
            first, until = partition_bounds(partition)
            rows = self._trees.scan(max(self._after, first), until, left)
            for key, record in rows:
                if record[-1] in _ENDS_OF_TOMBSTONES:
                    self._consider(key, record)
                self._burials.look(key, record, up)
            self._after = rows[-1][0] if len(rows) == left else until
            if len(rows) < left:
                self._sweep.pop()
            left -= len(rows) + 1
        if not self._sweep:
            self._after = ItemKey(b"")
        return bool(self._sweep)

    def _consider(self, key: ItemKey, data: bytes) -> None:
        """Keep a tombstone that is old enough, while there is room."""
        name = self._trees.name_of(key)
        record = _tombstone(data)
        if record is None or not self._removes() or name is None or self._count() >= CANDIDATES_MAX:
            return
        if stamp_ms(newest_operation(record)) + self._timing.tombstone_age_ms <= self._wall_ms():
            self._waiting.setdefault(name, {})[key] = record

    def _count(self) -> int:
        return sum(map(len, self._waiting.values()))

    # claims

    def _claims(self, up: set[NodeId]) -> list[Effect | Damaged]:
        """A round of questions about the partitions in which tombstones wait."""
        self._round, self._losses = self._round + 1, self._settled.losses
        self._cleared, self._equal = self._bystanders.cleared(), {}
        effects = self._ask(self._burials.ask() | self._waiting.keys(), up)
        wanted = {name: self._wanted(name) for name in self._waiting}
        effects += self._bystanders.ask(wanted, up, self._round)
        for name in self._waiting:
            self._remove(name)
        self._waiting = {name: waiting for name, waiting in self._waiting.items() if waiting}
        return effects

    def _ask(self, names: AbstractSet[TreeName], up: set[NodeId]) -> list[Effect | Damaged]:
        """What this node claims of these partitions, to each co-owner."""
        effects: list[Effect | Damaged] = []
        for peer in self._in_sync.co_owners():
            if peer in up:
                claims = [self._claim(name) for name in self._in_sync.names(peer) if name in names]
                for first in range(0, len(claims), CLAIMS_AT_ONCE_MAX):
                    some = tuple(claims[first : first + CLAIMS_AT_ONCE_MAX])
                    effects.append(
                        Send(peer, StableVectorRequest(STABLE_VECTOR_REQUEST, self._round, some))
                    )
        return effects

    def _claim(self, name: TreeName) -> Claim:
        """Root and K of a partition now, with 0 for the writers of tombstones that wait."""
        if not self._removes():
            return (*name, self._root(name), {}, {})
        wanted = self._wanted(name)
        self._vouch(name, wanted)
        taken = {**wanted, **self._settled.taken(name)}
        return (*name, self._root(name), taken, dict(self._settled.durable(name)))

    def _wanted(self, name: TreeName) -> dict[Actor, int]:
        """The writers of tombstones that wait."""
        waiting = self._waiting.get(name, {}).values()
        return {actor: 0 for record in waiting for actor in record.history.vector}

    def _vouch(self, name: TreeName, asked: Taken) -> None:
        """This node's own dots, and those of its former lives: all are in its records if it was
        equal with every co-owner since it started. And those of others that own nothing of it. But
        where anybody else may have kept some: since they have nothing left."""
        if name[0] not in self._ready or not self._in_sync.with_all(name):
            return
        me = self._writer
        mine = {actor: FOREVER for actor in asked if node_of(actor) == me.node}
        mine[me.actor] = me.issued(name[0])
        if self._bystanders.of(name):
            alike = self._equal.get(name, set())
            if name not in self._cleared or not alike.issuperset(self._in_sync.co_owners_of(name)):
                return
            mine |= self._cleared[name]
        self._settled.take(name, {**self._bystanders.gone(asked), **mine})

    def _left(self, source: NodeId, told: GcSafetyResponse, now: Instant) -> list[Effect]:
        """A member that owns nothing of them has nothing left, either."""
        if told.id == self._round:
            self._bystanders.told(source, told)
        return []

    def _asked(self, source: NodeId, asked: StableVectorRequest, now: Instant) -> list[Effect]:
        """A co-owner claims: take over what it has taken in where both are equal."""
        answers: list[Claim] = []
        for partition, n, root, taken, durable in asked.claims:
            name = PartitionId(partition), n
            if not self._burials.may_delete() or name not in self._in_sync.names(source):
                continue
            equal = root != 0 and self._root(name) == root
            if not self._removes():
                answers.append((*name, root if equal else 0, {}, {}))
                continue
            self._vouch(name, taken)
            mine = dict(self._settled.taken(name)), dict(self._settled.durable(name))
            answers.append((*name, root if equal else 0, *mine))
            self._settled.report(name, source, durable)
            if equal:
                self._settled.take(name, taken)
        return [
            Send(source, StableVectorResponse(STABLE_VECTOR_RESPONSE, asked.id, tuple(answers)))
        ]

    def _told(self, source: NodeId, told: StableVectorResponse, now: Instant) -> list[Effect]:
        """A co-owner's answer: the same in the other direction."""
        for partition, n, root, taken, durable in told.claims:
            name = PartitionId(partition), n
            if name not in self._in_sync.names(source):
                continue
            equal = root != 0 and (told.id, self._settled.losses) == (self._round, self._losses)
            if equal:
                alike = self._equal.setdefault(name, set())
                alike.add(source)
                if alike.issuperset(self._in_sync.co_owners_of(name)):
                    self._burials.alike(name)
            if self._removes():
                self._settled.report(name, source, durable)
                if equal:
                    self._settled.take(name, taken)
                    self._vouch(name, self._wanted(name))
        return []

    def _root(self, name: TreeName) -> int:
        """The root of a partition's tree, if it is grown and the partition counts."""
        tree = self._trees.tree(name)
        if tree is None or name[0] not in self._ready:
            return 0
        return tree.hash(ROOT) or EMPTY_ROOT

    # removal

    def _remove(self, name: TreeName) -> None:
        """Those of the waiting that all owners have had, if they are still what they were."""
        if self._trees.refusal() == MEMORY_FULL:
            return
        settled = self._settled.settled(name, self._in_sync.co_owners_of(name))
        waiting = self._waiting[name]
        for key, record in list(waiting.items()):
            if covers(settled, record.history):
                del waiting[key]
                data = self._trees.held(key)
                if data is not None and _tombstone(data) == record:
                    self._settled.removes(name, record)
                    self._trees.delete(key, None)
                    self._metrics.tombstones_removed += 1


def _tombstone(data: bytes) -> Record | None:
    """The record if it holds no live value."""
    try:
        record = decode_record(data)
    except CorruptData:
        return None
    return None if any(value.payload is not None for value in record.values) else record
