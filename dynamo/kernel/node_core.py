"""A node across ring epochs: one kernel per base epoch, and the state that outlives them.

    event -> cluster time -> deadline check -> epoch check and recovery guard -> kernel -> effects
    new epoch -> fail requests in flight -> persist the missing partitions, then the epoch
              -> build the next kernel over the same store and links
    revision -> persist the epoch -> change the kernel's tables in place

Invariants:

- No operation spans two base epochs. Its messages would pass the epoch check on links that already
  announce the new ring.
- After an epoch change, an owned partition counts for reads only if it counted before, was copied
  during the change, or was gained solely by a larger N. Any other is rebuilt first.
- With strong tables, a node that lost its disk copies everything again when it becomes a voter.
- A former member rejoins with an empty store (`RejoinRequired`). While it was out, outcome lookups
  and tombstone GC did not consult it, and all its dots were assumed to be known.
- An evicted member is neither linked nor heard, whatever epoch it claims: it may have evicted this
  node in turn. If it learns of its eviction, it restarts with an empty store.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from dynamo.config import ClusterConfig, TableConfig
from dynamo.coordination.client_requests import count_client_items
from dynamo.coordination.deadlines import AGE_CHECK_MIN_MS, reject_late
from dynamo.coordination.identity import Identity
from dynamo.coordination.request_ids import RequestIds
from dynamo.errors import DynamoError
from dynamo.kernel.diagnostics import DiagnosticsService
from dynamo.kernel.kernel import Kernel
from dynamo.kernel.recovery_guard import add_remedy, check_request, downgrade_acks
from dynamo.kernel.transaction_port import TransactionPort
from dynamo.kernel.wiring import EpochContext
from dynamo.membership.former_members import record_departures
from dynamo.membership.own_settings import OwnSettings
from dynamo.membership.reconfiguration.candidates import describe_node
from dynamo.membership.reconfiguration.epochs import (
    EPOCH_STATE,
    EpochState,
    PersistState,
    load_epoch_state,
)
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.membership.reconfiguration.paxos import Acceptor, Voter
from dynamo.membership.saved_clock import SavedClock
from dynamo.membership.topology import Topology, has_same_quorums, initial_topology, keeps_copies
from dynamo.membership.upgrade import UpgradeManager
from dynamo.messages.anti_entropy import STABLE_VECTOR_REQUEST, STABLE_VECTOR_RESPONSE
from dynamo.messages.batch import REPLICA_PUTS
from dynamo.messages.events import (
    ClientGone,
    Effect,
    Event,
    PeerDown,
    PeerUp,
    Persisted,
    Received,
    Send,
    Source,
)
from dynamo.messages.hints import HINT_BATCH
from dynamo.messages.kv import REPLICA_PUT, REPLICA_REFUSED, PackedLeaves, ReplicaRefused
from dynamo.messages.registry import SPECS, Message
from dynamo.messages.strong import ACCEPT_BATCH, ACCEPT_REQUEST, RESERVE_ACCEPT
from dynamo.messages.validation import list_tables
from dynamo.metrics import Metrics
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.placements import includes
from dynamo.model.schema import founding_schema
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.model.workers import node_of
from dynamo.pacing import Governor
from dynamo.ports import BEHIND, NO_HINT, NOT_READY, RecordStore
from dynamo.repair.backup.archive import ArchiveService
from dynamo.repair.handoff.copy_plan import CopyPlan
from dynamo.repair.handoff.transfers import COPIED, KEPT, Transfers, decode_copied
from dynamo.repair.recovery.boot import Boot
from dynamo.repair.recovery.progress_marks import ProgressMarks
from dynamo.repair.recovery.rebuild import MISSING, encode_partitions
from dynamo.repair.recovery.reverted_disks import RevertedDisks
from dynamo.repair.recovery.witness_wait import WitnessWait
from dynamo.ring.hosts import is_local_cluster
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Ring
from dynamo.security.audit.service import AuditService
from dynamo.security.peers import Peers
from dynamo.security.replication import PolicyService

_TRANSFER_ID_OFFSET = 1 << 31
"""Keeps the request ids of transfers apart from those of the kernel."""

_WRITE_KINDS = frozenset(
    [REPLICA_PUT, REPLICA_PUTS, HINT_BATCH, ACCEPT_REQUEST, ACCEPT_BATCH, RESERVE_ACCEPT]
)
_VECTOR_KINDS = (STABLE_VECTOR_REQUEST, STABLE_VECTOR_RESPONSE)

WAS_MEMBER = "was a member"
"""Metadata key set once the node has been a member. A stored value: do not reword it."""


class RejoinRequired(DynamoError):
    """A former member was evicted or has joined again, and must restart on an empty store.

    The epoch that evicts or readmits it is not persisted.
    """

    kind = "joins anew"


class StoredMembership(NamedTuple):
    """The membership state that a node loads at startup."""

    state: EpochState
    copied: frozenset[PartitionId]
    """Gained partitions that were already copied when the node restarted during a change."""
    kept: frozenset[PartitionId] = frozenset()
    """Those that an earlier epoch of that change had copied."""

    def for_new_incarnation(self) -> StoredMembership:
        """Return the state to use after disk corruption or rollback.

        Promises and copies may have been lost, so the new incarnation has no vote in this epoch.
        """
        state = self.state._replace(founder=False, acceptor=Acceptor())
        return StoredMembership(state, frozenset())


def build_initial_topology(ring: Ring, config: ClusterConfig) -> Topology:
    """Build a cluster's first epoch from its configuration."""
    known = config.addresses()
    for member in ring.members:
        if member.node not in known:  # a further worker
            known |= config.addresses(member.node)
    addresses = tuple((name, *at) for name, at in sorted(known.items()))
    return initial_topology(ring)._replace(
        addresses=addresses, schema=founding_schema(config.tables, ring.slots)
    )


def load_membership(
    meta: Callable[[str], bytes | None], first: Topology, founder: bool
) -> StoredMembership:
    """Load the membership state from store metadata, defaulting to the topology `first`.

    `founder`: whether this is the node's first incarnation.
    """
    state = load_epoch_state(meta(EPOCH_STATE), first, founder)
    if not state.topology.schema.version:  # stored before the schema was part of the epoch
        state = state._replace(topology=state.topology._replace(schema=first.schema))
    epoch = state.topology.copy_start.epoch
    return StoredMembership(state, *(decode_copied(meta(name), epoch) for name in (COPIED, KEPT)))


class NodeCore:
    """The entry point of the I/O-free core, driven by the runtime or the simulator."""

    def __init__(
        self,
        config: ClusterConfig,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        membership: StoredMembership,
        missing: frozenset[PartitionId] = frozenset(),
    ) -> None:
        """`missing`: partitions lost with a disk, which are rebuilt before they count for reads."""
        self._identity, self._store, self._metrics = identity, store, metrics
        upgrades = UpgradeManager(identity.node, store, lambda: self.topology)
        self.reconfiguration = ReconfigurationManager(
            Voter(identity.node, identity.incarnation),
            membership.state,
            store,
            config.limits,
            config.addresses(identity.node),
            upgrades,
            lacking=lambda: {} if self._transfers is None else self._transfers.lacking(),
            hints=lambda: self.kernel.hints.owed() + self.kernel.components.former_owner.owed(),
            in_sync_since=lambda ms: self.kernel.components.anti_entropy.in_sync_since(ms),
        )
        if membership.state.founder and not store.get_meta(WAS_MEMBER):
            upgrades.bootstrap()
        self._waits_for_vote = self.reconfiguration.waits_for_vote
        self.config = config.with_tables(self._list_tables())
        """The configuration with the current epoch's tables."""
        if membership.state.founder or self.topology.since(identity.node):
            self._note_membership()
        peers = Peers(identity.node, lambda: self.topology.members, upgrades.versions.links)
        run = f"{identity.actor} {identity.boot_count} {identity.started_ms}"
        self.policies = PolicyService(peers, run, store, config.security)
        has_authorization = config.security.authorization != "disabled"
        self.audit = AuditService(peers, store, has_authorization=has_authorization)
        node = config.node(identity.node)
        self.archive = ArchiveService(
            store,
            identity.actor,
            identity.actor if node.durability == "fsync" else run,
            node.limits.archive_bytes_max,
            lambda: self.topology.epoch,
            lambda: self.policies.policy.encoded,
            lambda: self._is_on_image and self.kernel.missing_partitions() > 0,
        )
        self._is_on_image = False
        self.governor = Governor(node.limits.background_share_min)
        self.diagnostics = DiagnosticsService()
        self.own_settings = OwnSettings(describe_node(node), store)
        self.transactions = TransactionPort()
        timing = config.timing
        self.clock = ClusterTime(
            timing.skew_ms_max, timing.handshake_timeout_ms, timing.probe_interval_ms
        )
        self._saved_clock = SavedClock(store, self.clock)
        self.marks = ProgressMarks(store, timing.exchange_interval_ms)
        self.witness_wait = WitnessWait(timing.handshake_timeout_ms)
        self.reconfiguration.awaited_witnesses = self.witness_wait.awaited
        self._reverted = RevertedDisks(
            identity.node,
            identity.incarnation,
            store,
            has_recovered=self._has_recovered,
            is_owner=lambda: identity.node in self.topology.ring.names,
        )
        self.reconfiguration.was_closed = identity.was_closed
        self.reconfiguration.reverted = self._reverted.mergeable
        self.epoch = self.topology.epoch
        self._applied = self.topology
        """The topology that the kernel works with."""
        self._transfers = self._build_transfers(membership.copied, membership.kept)
        self.kernel = self._build_kernel(missing, None)
        self._draining = False
        self.on_epoch: Callable[[], None]
        """Called when an epoch has been logged, before anything is written under it."""
        self.on_adopted: Callable[[], None]
        """Called when the kernel has switched to that epoch."""

    @property
    def topology(self) -> Topology:
        """The current members and rings."""
        return self.reconfiguration.topology

    def guard_against_rollback(self, boot: Boot, *, has_quarantined_store: bool = False) -> None:
        """Start sending marks and waiting for witnesses. Call it before the first event."""
        self._reverted.has_quarantined_store = has_quarantined_store
        if self.config.node(self._identity.node).durability == "fsync":
            self.marks.begin(boot)
        # Writes are merged into the image's records.
        self._is_on_image = boot.boot_count > 1 and bool(boot.missing)
        if self.kernel.components.readable.unconfirmed:
            self.witness_wait.awaited.update(self._list_witnesses(self.kernel))

    def guard_against_clock_steps(self, host_boot: str) -> None:
        """Use a deletion clock. Call it before any event."""
        self._saved_clock.restore_deletion_clock(host_boot)
        self.clock.is_one_machine = lambda: (
            self.clock.host_count == 1 or is_local_cluster(at for at, _ in self.members().values())
        )

    def members(self) -> dict[NodeId, tuple[str, int]]:
        """Return the known addresses of the members."""
        addresses = self.reconfiguration.addresses()
        return {node: addresses[node] for node in self.topology.members if node in addresses}

    def admits(self, node: NodeId, epoch: int) -> bool:
        """Return whether to accept a link: from a member, or from any node with a later epoch.

        After disk loss, every member this node knows of may have left. Only nodes it does not know
        can then tell it the current ring.
        """
        topology = self.topology
        return node in topology.members or (epoch > topology.epoch and node not in topology.evicted)

    def handle(self, event: Event, local: Instant) -> list[Effect]:
        """Process one event and return its effects in order. Raises RejoinRequired.

        `local` is read from this host's clocks. The components see the cluster time instead.
        """
        clock = self.clock
        epochs = self.reconfiguration
        now = clock.convert(local)
        if clock.has_changed:
            self._saved_clock.update()  # before any write that depends on it
        if isinstance(event, Received):
            source, messages, age_ms = event
            if now.monotonic_ms >= self.governor.sample_ms:
                self._sample_load(source, messages, age_ms, now.monotonic_ms)
            if age_ms >= AGE_CHECK_MIN_MS or epochs.needs_epoch_check(source):
                return self._handle_doubtful(event, local, now)
            effects = self.kernel.receive(source, messages, now)
        elif isinstance(event, Persisted):
            effects = self.kernel.complete_writes(event.tokens, now)
        else:
            return self._handle_control(event, local, now)
        if (
            clock.has_changed
            or epochs.adopted is not None
            or not epochs.is_epoch_confirmed
            or self._reverted.members
        ):
            return self._conclude([], effects, local, now)
        return effects

    def answer_read(self, client: int, raw: Any, age_ms: float, local: Instant) -> Message | None:
        """Return the response to a client's direct read, if `handle` would do nothing else.

        After None, pass the message to `handle`.
        """
        epochs = self.reconfiguration
        if age_ms >= AGE_CHECK_MIN_MS or epochs.needs_epoch_check(client):
            return None
        now = self.clock.convert(local)
        if self.clock.has_changed or not epochs.is_epoch_confirmed or epochs.adopted is not None:
            return None
        if now.monotonic_ms >= self.governor.sample_ms:
            self._sample_load(client, (raw,), age_ms, now.monotonic_ms)
        return self.kernel.answer_read(client, raw, now)

    def drain(self) -> None:
        """Stop admitting client operations. Operations in flight continue."""
        self._draining = True
        self.kernel.drain()

    def _sample_load(
        self, source: Source, messages: Sequence[Any], age_ms: float, now_ms: float
    ) -> None:
        """The last message stands for its frame. A WAN's jitter is no wait for this node."""
        state = self.kernel.state
        if messages and (items := count_client_items(source, messages[-1], state.tables)):
            waited_ms = 0.0 if source in state.peers.remote else age_ms
            self.governor.record_requests(max(items, len(messages)), waited_ms, now_ms)
        else:
            self.governor.refresh(now_ms)

    def _handle_doubtful(self, event: Received, local: Instant, now: Instant) -> list[Effect]:
        """Handle a frame that is late, or whose sender may be using an older epoch."""
        epochs, source = self.reconfiguration, event.source
        refused: list[Effect] = []
        if event.age_ms >= AGE_CHECK_MIN_MS:
            event, refused = reject_late(event, self.kernel.state)
        if is_lagging := epochs.needs_epoch_check(source):
            event, rejected = self._filter_requests(event, now.monotonic_ms)
            refused = refused + rejected
        effects = self.kernel.receive(source, event.messages, now)
        if is_lagging and epochs.has_missed_ring(source):
            effects = self._redirect_refusals(source, effects)
        return self._conclude(refused, effects, local, now)

    def _handle_control(self, event: Event, local: Instant, now: Instant) -> list[Effect]:
        """Handle a timer, a change of the links or an operator's event."""
        self.governor.refresh(now.monotonic_ms)
        if isinstance(event, ClientGone):
            self.reconfiguration.forget(event.source)
        elif isinstance(event, PeerUp):
            self.reconfiguration.incarnations[event.node] = event.incarnation
            if event.clock is not None:
                self.clock.learn_from_handshake(event.node, event.clock, now.monotonic_ms)
                now = self.clock.convert(local)
                if self.clock.has_changed:
                    self._saved_clock.update()
        elif isinstance(event, PeerDown):
            self.reconfiguration.incarnations.pop(event.node, None)
        effects = self.kernel.notify(event, now)
        if self.clock.hold and isinstance(event, PeerUp):
            self.clock.has_changed = True  # the peer must learn of the hold
        return self._conclude([], effects, local, now)

    def _conclude(
        self, refused: list[Effect], effects: list[Effect], local: Instant, now: Instant
    ) -> list[Effect]:
        """Act on a changed clock or epoch, and adjust the responses of a recovering cluster."""
        self.kernel.state.alarm.is_outdated = True
        if self.clock.has_changed:
            effects = self._announce_clock(local) + effects
        if not self.reconfiguration.is_epoch_confirmed:
            effects = downgrade_acks(effects)
        while self.reconfiguration.adopted is not None:
            effects = effects + self._adopt(now)
            self.on_adopted()
        if self._reverted.members:
            return add_remedy(refused + effects, self._explain_wait)
        return refused + effects

    def _announce_clock(self, local: Instant) -> list[Effect]:
        now = self.clock.convert(local)
        self.clock.has_changed = False
        self._saved_clock.update()
        return self.kernel.swim.compare_clocks(now)

    def _filter_requests(self, event: Received, now_ms: float) -> tuple[Received, list[Effect]]:
        """Apply the epoch check and the recovery guard. A stale peer is sent the current epoch."""
        source, schema = event.source, self.topology.schema
        if self.topology.is_evicted(source):
            return Received(source, []), []
        is_behind = self.reconfiguration.is_behind_barrier(source)
        guarded = () if self.reconfiguration.is_epoch_confirmed else self.config.tables
        sloppy = frozenset(table.id for table in guarded if table.sloppy)
        accepted: list[tuple[Any, ...]] = []
        refused: list[Effect] = []
        for raw in event.messages:
            spec = SPECS.get(raw[0]) if raw else None
            if is_behind and spec is not None and raw[0] in _VECTOR_KINDS:
                continue  # The vectors say nothing of a table that has entered their tree since.
            if (
                spec is not None
                and spec.epoch_check
                and len(raw) > 1
                and type(raw[1]) is int
                and (is_behind or any(map(schema.is_dropped, list_tables(raw))))
            ):
                refusal = ReplicaRefused(REPLICA_REFUSED, raw[1], BEHIND)
                refused.append(Send(source, refusal))
            elif (
                not self.reconfiguration.is_epoch_confirmed
                and (response := check_request(raw, sloppy)) is not None
            ):
                refused.append(Send(source, response))
            else:
                accepted.append(raw)
                continue
            if raw[0] in _WRITE_KINDS and not isinstance(source, int):
                self.kernel.components.copies.doubt_everything(now_ms)
        if is_behind and refused and not isinstance(source, int):
            refused.insert(0, Send(source, self.reconfiguration.current_epoch_message()))
        return Received(source, accepted), refused

    def _redirect_refusals(self, peer: Source, effects: list[Effect]) -> list[Effect]:
        """Send the epoch to a peer that still counts this node as an owner, so that it retries."""
        redirected: list[Effect] = []
        is_refused = False
        for effect in effects:
            message = effect.message if isinstance(effect, Send) and effect.to == peer else None
            if type(message) is ReplicaRefused and message.cause in (NO_HINT, NOT_READY):
                redirected.append(Send(peer, message._replace(cause=BEHIND)))
                is_refused = True
            else:
                redirected.append(effect)
        if is_refused:
            redirected.insert(0, Send(peer, self.reconfiguration.current_epoch_message()))
        return redirected

    def _adopt(self, now: Instant) -> list[Effect]:
        """Switch to the newly adopted epoch: in place, or with a new kernel."""
        keep = self.reconfiguration.adopted
        assert keep is not None, "no epoch to adopt"
        self.reconfiguration.adopted = None
        previous = self._applied
        self._applied = self.topology
        if self._can_keep_kernel(previous):
            self._persist_epoch(keep)
            schema = self.topology.schema
            self.kernel.components.revise(self.config, schema, self.epoch, now.monotonic_ms)
            return []
        self._follow_membership(previous)
        effects = self.kernel.fail_in_flight(now)
        missing = self._find_missing()
        self._waits_for_vote = self.reconfiguration.waits_for_vote
        self._log_before_epoch(previous, missing)
        self._persist_epoch(keep)
        self._replace_kernel(previous, missing, now)
        return effects + self.kernel.begin(now)

    def _can_keep_kernel(self, previous: Topology) -> bool:
        """Return whether the new epoch only revises the tables, and changes no quorum."""
        is_revision = self.topology.revision > 0 and self.topology.base_epoch == previous.base_epoch
        # A rebuild continues in a new kernel: a new table with a smaller W needs more sources.
        is_rebuilding = self.kernel.missing_partitions() > 0
        return is_revision and not is_rebuilding and has_same_quorums(previous, self.topology)

    def _follow_membership(self, previous: Topology) -> None:
        """Store what the new epoch says of this node. Raises RejoinRequired."""
        me = self._identity.node
        since = self.topology.since(me)
        is_newly_evicted = self.topology.is_evicted(me) and not previous.is_evicted(me)
        if since > self.kernel.state.epoch and self._store.get_meta(WAS_MEMBER):
            # `dynamo-node recover` matches this text in quarantined directories.
            raise RejoinRequired(f"{me} is a member since epoch {since}, and was one before")
        if is_newly_evicted and self._store.get_meta(WAS_MEMBER):
            # Matched likewise. Adopting the epoch would delete the tables that it names as lost.
            raise RejoinRequired(f"{me} was evicted with its region by epoch {self.topology.epoch}")
        was_member = me in self.kernel.state.rings.members
        if (was_member or since) and not is_newly_evicted:
            self._note_membership()
        # A new disk derives epoch 1 from its own settings, and may really be on another host.
        if previous.epoch > 1 or not self._waits_for_vote:
            self.own_settings.follow(previous, self.topology)

    def _find_missing(self) -> frozenset[PartitionId]:
        """Return the partitions that this node owns in the new epoch, but must first rebuild."""
        ring = self.topology.ring
        owned = frozenset(ring.primaries_of(self._identity.node, ring.widest))
        becomes_voter = self._waits_for_vote and not self.reconfiguration.waits_for_vote
        if becomes_voter and any(table.is_strong for table in self.kernel.state.tables.values()):
            # Until now, peers may have counted votes that the previous incarnation lost.
            return owned
        return owned - self._find_readable(self.kernel, ring)

    def _log_before_epoch(self, previous: Topology, missing: frozenset[PartitionId]) -> None:
        """Log the state that a restart must find if it finds the new epoch."""
        topology = self.topology
        self._reverted.follow_epoch(
            keeps_ring=self._keeps_place(previous.ring, topology.ring),
            keeps_quorums=topology.schema.keeps_quorums_of(previous.schema),
        )
        self._store.put_meta(MISSING, encode_partitions(tuple(sorted(missing))))
        placements = {table.id: table.placement for table in topology.schema.effective_tables()}
        self.kernel.components.repair.stable_vectors.regroup(placements, topology.ring.partitions)
        record_departures(self._store, previous, topology)

    def _replace_kernel(
        self, previous: Topology, missing: frozenset[PartitionId], now: Instant
    ) -> None:
        """Build the new epoch's kernel over the same store and links, and retire the old one."""
        before = self.kernel
        transfers = self._transfers
        self._identity.renew()
        self._transfers = self._build_transfers()
        self.kernel = self._build_kernel(missing, before)
        self._continue_copies(previous, before, transfers)
        before.retire(self.kernel)
        self.kernel.state.fenced.renew(now.wall_ms)  # lookups asked only their tables' regions
        if self._draining:
            self.kernel.drain()

    def _persist_epoch(self, keep: PersistState) -> None:
        announcements = self.reconfiguration.keep(keep)
        assert not announcements, "an epoch was announced before it was durable"
        self.config = self.config.with_tables(self._list_tables())
        self.epoch = self.topology.epoch
        self.on_epoch()

    def _list_tables(self) -> tuple[TableConfig, ...]:
        """Return the current tables as this node's region uses them."""
        return self.topology.schema.effective_tables(self.topology.region_of(self._identity.node))

    def _list_witnesses(self, kernel: Kernel) -> list[NodeId]:
        """Return the co-owners, except the workers that share this node's disk."""
        peers = kernel.components.repair.in_sync.co_owners()
        return [peer for peer in peers if node_of(peer) != node_of(self._identity.node)]

    def _explain_wait(self) -> str:
        topology, linked = self.topology, self.reconfiguration.incarnations
        absent = {*topology.members}.difference(linked, topology.lost, [self._identity.node])
        return self._reverted.explain_wait(absent)

    def _has_recovered(self) -> bool:
        return not (self._waits_for_vote or self.kernel.missing_partitions())

    def _note_membership(self) -> None:
        """Must be called before anything is written as a member."""
        if not self._store.get_meta(WAS_MEMBER):
            self._store.put_meta(WAS_MEMBER, b"1")

    def _find_readable(self, kernel: Kernel, after: Ring) -> frozenset[PartitionId]:
        """Return the partitions that count for reads once `after` is the current ring."""
        ring, transfers = kernel.state.ring, self._transfers
        owned = ring.primaries_of(self._identity.node, ring.widest)
        readable = self._find_widened(kernel, after).union(owned).difference(kernel.missing())
        if transfers is None or transfers.only_tables or self._keeps_place(ring, after):
            return readable
        # After a forced change, a sole owner has no source from which it could rebuild.
        shared = [at for at in transfers.lacking() if after.preference_list(at, after.widest)[1:]]
        # A change also ends without a copy if the table that needed it is dropped. Rebuilding a
        # complete partition could then deadlock with a co-owner that has lost its disk.
        tables = {table.id for table in self.topology.schema.tables}
        needed = [at for at in shared if transfers.is_needed(at, after, tables)]
        return readable.difference(needed) | transfers.gained.difference(shared)

    def _keeps_place(self, ring: Ring, after: Ring) -> bool:
        """Return whether this node's region, or a ring without regions, has the same owners."""
        old, new = ring.region_of(self._identity.node), after.region_of(self._identity.node)
        if old is None or new is None:
            return ring.owners == after.owners
        return ring.of_region(old.name).owners == after.of_region(new.name).owners

    def _continue_copies(
        self, previous: Topology, before: Kernel, transfers: Transfers | None
    ) -> None:
        """Give the new kernel the progress of the transfers and the rebuild, if it still holds."""
        is_same_change = self.reconfiguration.history.change_epoch <= previous.epoch
        if transfers and self._transfers and is_same_change and previous.is_changing_ring:
            self._transfers.keep_copied(transfers)
        if not keeps_copies(previous, self.topology):
            return
        if self._transfers is not None and transfers is not None:
            self._transfers.keep_finished(transfers)
        # The pages read so far were filtered by each table's owners.
        if not self._waits_for_vote and self.topology.schema.keeps_quorums_of(previous.schema):
            self.kernel.components.pages.continue_from(before.components.pages)

    def _find_widened(self, kernel: Kernel, after: Ring) -> frozenset[PartitionId]:
        """Return the partitions gained solely by a larger N, across any skipped epochs.

        They count immediately, because quorums stay enlarged until this node reports that it is in
        sync. That does not hold after disk loss: the previous incarnation may have reported it.
        """
        me, n = self._identity.node, kernel.state.ring.widest
        has_history = me in kernel.state.rings.members and not self._waits_for_vote
        if includes(n, after.widest) or not has_history:
            return frozenset()
        return frozenset(after.primaries_of(me, after.widest)).difference(after.primaries_of(me, n))

    def _build_kernel(self, missing: frozenset[PartitionId], before: Kernel | None) -> Kernel:
        topology = self.topology
        ring = topology.ring.at(topology.base_epoch) if topology.revision else topology.ring
        rings = Rings(ring, topology.target, topology.moved, topology.is_pending)
        members = (*ring.members, *(topology.target.members if topology.target else ()))
        hosts = {member.node: member.host or node_of(member.node) for member in members}
        self.clock.set_hosts(self._identity.node, hosts)
        epoch = EpochContext(
            self.reconfiguration,
            rings,
            self._transfers,
            topology.schema,
            topology.epoch,
            missing,
            self.diagnostics,
            self.transactions,
            (self.policies, self.audit),
            self.archive,
            self.clock,
            self.marks,
            self.witness_wait,
            self._reverted,
            self.governor,
        )
        kernel = Kernel(self.config, self._identity, self._store, self._metrics, epoch, before)
        self.marks.follow_ring(topology.members, self._list_witnesses(kernel))
        if departed := self.witness_wait.awaited.difference(topology.members):
            self.witness_wait.stop_awaiting(departed)  # They are no longer dialed.
        return kernel

    def _build_transfers(
        self,
        copied: frozenset[PartitionId] = frozenset(),
        kept: frozenset[PartitionId] = frozenset(),
    ) -> Transfers | None:
        """Build the component that copies gained partitions, if the epoch is joint."""
        if self.topology.target is None:
            return None
        identity = self._identity
        return Transfers(
            CopyPlan(identity.node, self.topology, self.config.tables),
            self._store,
            self.reconfiguration,
            next_id=RequestIds(0, identity.first_request() + _TRANSFER_ID_OFFSET).next,
            pack_leaves=self._pack_leaves,
            copied=copied,
            kept=kept,
        )

    def _pack_leaves(self, source: NodeId, partition: PartitionId) -> PackedLeaves | None:
        if source not in self.kernel.state.versions.links:
            return None
        return self.kernel.components.differences.pack_leaves(partition)
