"""One node through all epochs of its ring: a kernel for each, and what outlives them.

    event ──▶ barred? ──▶ kernel of epoch e ──▶ effects
                              │ an epoch is adopted (`dynamo.membership.reconfiguration.manager`)
                              ▼
              all under way is given up, who asked asks again
              what counts here is settled and kept, then the epoch itself
                              ▼
                        kernel of epoch e + 1, over the same store, links and clocks

Law:      a partition that this node owns counts here after an epoch was adopted only if it counted
          before, or was copied while its change was under way, or is its own by a larger N alone;
          any other is rebuilt first.
          Where tables are strong, a life after a lost disk copies all when an epoch names it.
          Who was no member for a time joins as somebody new, with an empty store (`RejoinRequired`):
          nobody asked it for what it held when writes were denied and tombstones removed, and all
          its dots were taken to be known.

A coordinator that went on with an operation by the ring before, over links that speak for the new
one, would slip past the barrier; so it goes on with none.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from dynamo.config import ClusterConfig
from dynamo.coordination.deadlines import OLD_MS, in_time
from dynamo.coordination.decisions import RequestIds
from dynamo.coordination.identity import Identity
from dynamo.errors import DynamoError
from dynamo.kernel.kernel import EpochContext, Kernel
from dynamo.kernel.recovery_guard import declined, unsure
from dynamo.membership.reconfiguration.epochs import STATE, State, stored_state
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.membership.reconfiguration.paxos import Acceptor, Voter
from dynamo.membership.topology import Topology, founding
from dynamo.membership.upgrade import UpgradeManager
from dynamo.messages.events import ClientGone, Effect, Event, Received, Send
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.registry import SPECS
from dynamo.metrics import Metrics
from dynamo.model.schema import founding_schema
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.ports import BEHIND, RecordStore
from dynamo.repair.handoff.transfers import COPIED, Transfers, decode_copied
from dynamo.repair.recovery.rebuild import MISSING, encode_partitions
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Ring

WAS_MEMBER = "was a member"
"""Set in a store whose node has been one."""


class RejoinRequired(DynamoError):
    """This node was a member, then none, and has joined again. To be started on an empty store, as
    another incarnation; nothing of the epoch that says so is kept."""

    kind = "joins anew"


class StoredMembership(NamedTuple):
    """What a node knows of ring changes when it starts."""

    state: State
    copied: frozenset[PartitionId]
    """Gained partitions that were copied before a restart in the midst of a change."""

    def in_another_life(self) -> "StoredMembership":
        """After a damaged or set-back disk: what was promised may be forgotten, so this life has
        no vote in the epoch; and what was copied may be lost."""
        state = self.state._replace(founder=False, acceptor=Acceptor())
        return StoredMembership(state, frozenset())


def build_initial_topology(ring: Ring, config: ClusterConfig) -> Topology:
    """The first epoch of a cluster, as its cluster.yml has it."""
    addresses = tuple((name, *at) for name, at in sorted(config.addresses().items()))
    return founding(ring)._replace(addresses=addresses, schema=founding_schema(config.tables))


def load_membership(
    meta: Callable[[str], bytes | None], first: Topology, founder: bool
) -> StoredMembership:
    """From what the store has kept. `first`: what to begin with if it has kept nothing; `founder`:
    whether this node lives its first life."""
    state = stored_state(meta(STATE), first, founder)
    if not state.topology.schema.version:  # kept before tables were agreed on
        state = state._replace(topology=state.topology._replace(schema=first.schema))
    return StoredMembership(state, decode_copied(meta(COPIED), state.topology.epoch))


class NodeCore:
    """The door of a node: `handle(event, now) -> effects`, as a kernel has it."""

    def __init__(
        self,
        config: ClusterConfig,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        load_membership: StoredMembership,
        missing: frozenset[PartitionId] = frozenset(),
    ) -> None:
        """`missing`: partitions that a lost disk took along; they are rebuilt before they count."""
        self._identity, self._store, self._metrics = identity, store, metrics
        upgrades = UpgradeManager(identity.node, store, lambda: self.topology.members)
        self.reconfiguration = ReconfigurationManager(
            Voter(identity.node, identity.incarnation),
            load_membership.state,
            store,
            config.limits,
            config.addresses(),
            upgrades,
        )
        if load_membership.state.founder and not store.get_meta(WAS_MEMBER):
            upgrades.bootstrap()
        self._waits_for_vote = self.reconfiguration.waits_for_vote
        self.config = config.with_tables(self.topology.schema.in_force())
        """With the tables that are in force."""
        if load_membership.state.founder or self.topology.since(identity.node):
            self._note_membership()
        self._transfers: Transfers | None = None
        self.epoch = self.topology.epoch
        """That of the ring in force."""
        self.kernel = self._kernel_for(missing, load_membership.copied, None)
        self._draining = False

    @property
    def topology(self) -> Topology:
        """The members and rings in force."""
        return self.reconfiguration.topology

    def members(self) -> dict[NodeId, tuple[str, int]]:
        """All members and where they are, as far as that is known."""
        addresses = self.reconfiguration.addresses()
        return {node: addresses[node] for node in self.topology.members if node in addresses}

    def admits(self, node: NodeId, epoch: int) -> bool:
        """Whether a node that holds `epoch` may have a link: a member, or whoever knows a later
        ring. After a lost disk all may be gone whom this node takes for members; the present ones
        are strangers to it, and the only ones to tell."""
        return node in self.topology.members or epoch > self.topology.epoch

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Take in what happened; answer what is to be done about it, in order. Raises RejoinRequired."""
        refused: list[Effect] = []
        if isinstance(event, Received):
            if event.age_ms >= OLD_MS:
                event, refused = in_time(event, self.kernel.scope)
            if self.reconfiguration.is_barred(event.source):
                event, barred = self._barred(event)
                refused = refused + barred
        elif isinstance(event, ClientGone):
            self.reconfiguration.forget(event.source)
        effects = self.kernel.handle(event, now)
        if not self.reconfiguration.is_sure:
            effects = unsure(effects)
        while self.reconfiguration.adopted is not None:
            effects = effects + self._adopt(now)
        return refused + effects if refused else effects

    def drain(self) -> None:
        """Begin no client operation any more; those in flight go on."""
        self._draining = True
        self.kernel.drain()

    def _barred(self, event: Received) -> tuple[Received, list[Effect]]:
        """Who asks by an older ring is told the newer one, and asks again. Of a node that may not
        know the newest one itself, little may be asked."""
        source = event.source
        is_behind = self.reconfiguration.asks_by_older(source)
        sloppy = frozenset(table.id for table in self.config.tables if table.sloppy)
        taken: list[tuple[Any, ...]] = []
        refused: list[Effect] = []
        for raw in event.messages:
            spec = SPECS.get(raw[0]) if raw else None
            if is_behind and spec and spec.epoch_check and len(raw) > 1 and type(raw[1]) is int:
                refusal = ReplicaRefused(REPLICA_REFUSED, raw[1], BEHIND)
                refused.append(Send(source, refusal))
            elif not self.reconfiguration.is_sure and (answer := declined(raw, sloppy)) is not None:
                refused.append(Send(source, answer))
            else:
                taken.append(raw)
        if is_behind and refused and not isinstance(source, int):
            refused.insert(0, Send(source, self.reconfiguration.told_of_epoch()))
        return Received(source, taken), refused

    def _adopt(self, now: Instant) -> list[Effect]:
        """Another epoch is in force: begin anew with a kernel that serves it."""
        keep, self.reconfiguration.adopted = self.reconfiguration.adopted, None
        assert keep is not None, "there is an epoch to adopt"
        before, ring, me = self.kernel, self.topology.ring, self._identity.node
        since, was_member = self.topology.since(me), me in before.scope.rings.members
        if since > before.scope.ring.epoch and self._store.get_meta(WAS_MEMBER):
            raise RejoinRequired(f"{me} is a member since epoch {since}, and was one before")
        if was_member or since:
            self._note_membership()
        effects = before.give_up(now)
        mine = frozenset(ring.primaries_of(me, ring.n_max))
        missing = mine - self._counting(before, ring)
        has_strong = any(table.is_strong for table in before.scope.tables.values())
        if self._waits_for_vote and not self.reconfiguration.waits_for_vote and has_strong:
            # Until now others may have counted votes of the life before that nobody remembers.
            missing = mine
        self._waits_for_vote = self.reconfiguration.waits_for_vote
        # Before the epoch, in the same log: who finds the epoch finds what counts in it.
        self._store.put_meta(MISSING, encode_partitions(tuple(sorted(missing))))
        tables = self.topology.schema.in_force()
        before.regroup({table.id: table.n for table in tables}, ring.partitions)
        told = self.reconfiguration.keep(keep)
        assert not told, "an epoch is told when it is durable"
        self._identity.renew()
        self.config, self.epoch = self.config.with_tables(tables), self.topology.epoch
        self.kernel = self._kernel_for(missing, frozenset(), before)
        if self._draining:
            self.kernel.drain()
        return effects + self.kernel.begin(now)

    def _note_membership(self) -> None:
        """Before anything is written as a member."""
        if not self._store.get_meta(WAS_MEMBER):
            self._store.put_meta(WAS_MEMBER, b"1")

    def _counting(self, kernel: Kernel, after: Ring) -> frozenset[PartitionId]:
        """The partitions that count here when the ring `after` takes the place of the kernel's."""
        ring, transfers = kernel.scope.ring, self._transfers
        owned = ring.primaries_of(self._identity.node, ring.n_max)
        counting = self._widened(kernel, after).union(owned).difference(kernel.missing())
        if transfers is None or after.owners == ring.owners:
            return counting
        return (counting | transfers.gained).difference(transfers.lacking())

    def _widened(self, kernel: Kernel, after: Ring) -> frozenset[PartitionId]:
        """What this node comes to own by a larger N alone, whatever epochs it has skipped. It
        counts at once, for more than R and W are asked until this node has said to be in sync;
        but a life before a lost disk may have said so."""
        me, n = self._identity.node, kernel.scope.ring.n_max
        has_been_here = me in kernel.scope.rings.members and not self._waits_for_vote
        if after.n_max <= n or not has_been_here:
            return frozenset()
        return frozenset(after.primaries_of(me, after.n_max)).difference(after.primaries_of(me, n))

    def _kernel_for(
        self,
        missing: frozenset[PartitionId],
        copied: frozenset[PartitionId],
        before: Kernel | None,
    ) -> Kernel:
        topology = self.topology
        self._transfers = self._transfers_for(topology, copied)
        rings = Rings(topology.ring, topology.target, topology.moved, topology.given_up)
        tenure = EpochContext(self.reconfiguration, rings, self._transfers, topology.schema, before)
        kernel = Kernel(
            self.config,
            topology.ring,
            self._identity,
            self._store,
            self._metrics,
            missing,
            tenure,
        )
        self.reconfiguration.hints = kernel.hints.owed
        self.reconfiguration.in_sync_since = kernel.in_sync_since
        return kernel

    def _transfers_for(
        self, topology: Topology, copied: frozenset[PartitionId]
    ) -> Transfers | None:
        """What this node gains while a change is under way."""
        self.reconfiguration.lacking = dict
        if topology.target is None:
            return None
        identity = self._identity
        transfers = Transfers(
            identity.node,
            topology.ring,
            topology.target,
            self.config.tables,
            copied,
            self.reconfiguration.holds,
            RequestIds(0, identity.first_request() + _APART).next,
            self._store,
        )
        self.reconfiguration.lacking = transfers.lacking
        return transfers


_APART = 1 << 31
"""The request ids of transfers are so far from those of the kernel."""
