"""Runs ring and table changes on one node, and maintains the epoch barrier.

    AdminRequest ──▶ next topology ──▶ Paxos ──▶ AdminResponse
    joint epoch or altered tables ──▶ periodic EpochReports ──▶ all ready ──▶ final epoch
    decided epoch ──▶ `adopted` ──▶ NodeCore builds a kernel for it

The barrier is the newest epoch that was joint or changed tables, other than a revision. Replica
requests are rejected from former members and from senders that have not announced that epoch, so a
stale coordinator cannot reach a quorum. A sender that has missed only revisions is checked for
dropped tables. A disk loss may have erased the barrier; until that is ruled out, every request is
checked (`dynamo.kernel.recovery_guard`).

The manager outlives the per-epoch kernels.
"""

from collections.abc import Callable, Collection
from functools import partial
from itertools import count
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.blockers import describe_blockers
from dynamo.membership.reconfiguration.candidates import Candidates
from dynamo.membership.reconfiguration.change import (
    CONSUMER_PAUSE_MS,
    ProgressReport,
    RingChange,
    list_quorums,
)
from dynamo.membership.reconfiguration.codec import decode_message, encode_message
from dynamo.membership.reconfiguration.commands import CommandContext, Postponed, plan_command
from dynamo.membership.reconfiguration.epochs import (
    EPOCH_STATE,
    NO_TICKET,
    Adopted,
    EpochEffect,
    EpochPaxos,
    EpochState,
    PersistState,
    ProposalResult,
    SendPaxos,
)
from dynamo.membership.reconfiguration.newcomers import Newcomers, await_newcomers
from dynamo.membership.reconfiguration.paxos import Decided, Holds, PaxosMessage, Voter
from dynamo.membership.reconfiguration.quorum_transition import QuorumTransition
from dynamo.membership.reconfiguration.system_replication import (
    SystemReplication,
)
from dynamo.membership.topology import FORCED_STEP, Topology, describe_change, with_schema
from dynamo.membership.upgrade import UpgradeManager
from dynamo.messages.admin.codec import parse_command
from dynamo.messages.admin.commands import FinalizeUpgrade
from dynamo.messages.events import Broadcast, Disconnect, Effect, Send, Source
from dynamo.messages.membership import (
    ADMIN_RESPONSE,
    EPOCH_MESSAGE,
    EPOCH_REPORT,
    NEW_EPOCH,
    TOPOLOGY_RESPONSE,
    UNCHANGED,
    VOTE_LOST,
    AdminRequest,
    AdminResponse,
    AnnounceNode,
    ClientEpoch,
    EpochMessage,
    EpochReport,
    NewEpoch,
    TopologyRequest,
    TopologyResponse,
    VoteLost,
)
from dynamo.model.majorities import is_majority
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_MAX, V_FORMER_LOGS
from dynamo.ring import placement
from dynamo.ring.history import RingHistory

REPORT_MS = 100.0
"""Interval of progress reports. Raising it ends changes later; lowering it sends more messages, of
a few bytes per uncopied partition."""
REPORTING_WORKERS = 32
"""In a cluster with more workers, the interval grows so that each receives no more reports."""
PROPOSAL_MS = 3000.0
"""Timeout of a client's proposal. The client repeats its command until its own timeout."""
FINISH_MS = 2000.0
"""Timeout of a proposal for the final epoch, which is then retried."""
SYNC_BARRIER = "settled tables"
"""Metadata name of an empty write: once it is durable, all earlier writes are."""
UNREACHABLE_EPOCH = 1 << 62
"""As the barrier, it has every request checked."""

Addresses = dict[NodeId, tuple[str, int]]


class StillPlanning(Exception):
    """Raised by a planner that delivers the command again once it has the plan."""


class ReconfigurationManager(Component):
    """Connects epoch Paxos to the store, peers and clients."""

    def __init__(
        self,
        me: Voter,
        state: EpochState,
        store: RecordStore,
        limits: Limits,
        addresses: Addresses,
        upgrades: UpgradeManager,
        *,
        lacking: Callable[[], dict[PartitionId, str]],
        hints: Callable[[], int],
        in_sync_since: Callable[[float], bool],
    ) -> None:
        """`addresses` are those in this node's own configuration. `lacking` returns the partitions
        still to copy, with reasons; `hints`, how many to deliver before this node may leave; and
        `in_sync_since`, whether anti-entropy has matched all co-owners since a time."""
        self.lacking, self.hints, self.in_sync_since = lacking, hints, in_sync_since
        self._me, self._store, self._limits = me, store, limits
        self._epochs = EpochPaxos(
            me,
            state,
            list_substitutes=self._list_substitutes,
            rewind=lambda planned: self._build_context().rewinder.rewind_cluster(planned),
        )
        self._configured = addresses
        self.announced: Addresses = {}
        """What members announced in their handshakes; it overrides the ring and cluster.yml."""
        self.incarnations: dict[NodeId, str] = {}
        """Those of the linked peers. NodeCore maintains them."""
        self.upgrades = upgrades
        self._durable_epoch = state.topology.epoch
        self._announced_epochs: dict[Source, int] = {}
        """The epoch that each client and member has announced."""
        self._non_member_epochs: dict[NodeId, int] = {}
        """The same for linked non-members. They announce only once, and may be members in an epoch
        that has not arrived here yet."""
        self._up: set[NodeId] = set()
        self._pending_commands: dict[int, tuple[Source, int]] = {}
        self._tickets = count(NO_TICKET + 1)
        self._change: RingChange | None = None
        self._transition: QuorumTransition | None = None
        self._newcomers = Newcomers(state.topology)
        self._tracked = state.topology
        self.history = state.topology.history or _assume_history(state.topology)
        self.watched_ms: dict[int, float] = {}
        """When this node last served a change stream of each table."""
        self._never_present = {*self.history.absent} - {me.node}
        self._wiped: set[NodeId] = set()
        """The members that have had no vote during the change under way."""
        self._candidates = Candidates()
        self._system = SystemReplication(state.topology, limits)
        self._start_tracking()
        self.is_epoch_confirmed = self._epochs.is_epoch_confirmed
        """Whether no earlier incarnation of this node can have known a newer ring."""
        self.was_join_confirmed = False
        """The same for a joining node. `JoinCheck` sets it."""
        self._barrier = self._compute_barrier()
        self._report_ms = 0.0
        self.draw_id_gap: Callable[[], int]
        """Returns how many table ids a new or restored cluster skips. The runtime sets it."""
        self.admit: Callable[[Source, AdminRequest, Topology], bool] = lambda *_: True
        """The runtime's check of a planned command, which raises as planning does. After False, the
        runtime delivers the command again later."""
        self.find_planner: Callable[[Source, AdminRequest], placement.Planner] = lambda *_: (
            placement.plan
        )
        """The runtime replaces it, to plan a command's rings outside its event loop."""
        self.unresponsive: frozenset[NodeId] = frozenset()
        """The nodes that did not answer the check of the command last admitted."""
        self.awaited_witnesses: Collection[NodeId] = ()
        """Peers that may yet report this disk as rolled back. NodeCore updates it in place."""
        self.reverted: Collection[NodeId] = ()
        """The members that are rebuilding on images. NodeCore updates it in place."""
        self.was_closed = False
        """See `CommandContext`. NodeCore sets it."""
        self._wall_ms = 0
        """The time of the latest command or Paxos message."""
        self._hints_ended_ms: float | None = None
        self._in_sync = False
        self.adopted: PersistState | None = None
        """A decided epoch that NodeCore has yet to persist and switch to."""

    @property
    def topology(self) -> Topology:
        return self._epochs.topology

    def addresses(self) -> Addresses:
        """Return the best known address of each member."""
        stored = {node: (host, port) for node, host, port in self.topology.addresses}
        return {**stored, **self._configured, **self.announced}

    def needs_epoch_check(self, source: Source) -> bool:
        """Return whether requests from this source must be checked before they are served."""
        return self._barrier > 1 and self._announced_epochs.get(source, 1) < self._barrier

    def is_behind_barrier(self, source: Source) -> bool:
        """Return whether the source has not announced the barrier epoch."""
        return self._announced_epochs.get(source, 1) < self._barrier_epoch()

    def has_missed_ring(self, source: Source) -> bool:
        """Return whether a peer has not announced the epoch in which the owners last changed."""
        topology, announced = self.topology, self._announced_epochs.get(source, 1)
        return isinstance(source, str) and topology.moved and announced < topology.base_epoch

    def holds(self, node: Source) -> bool:
        """Return whether a node has persisted the current epoch, or a client uses it."""
        return self._announced_epochs.get(node, 0) >= self.topology.epoch

    def holds_change(self, node: NodeId) -> bool:
        """Return whether a node has persisted this joint epoch, or one that this one continues."""
        return self._announced_epochs.get(node, 0) >= self.topology.copy_start.epoch

    def is_handing_over(self) -> bool:
        """Return whether a bulk change has copied everything, and is about to end."""
        return self._change is not None and self._change.is_handing_over

    def knows_all_tables(self) -> bool:
        """Return whether no earlier incarnation can have stored a table of a later continuation."""
        is_joining = self._me.node not in self.topology.ring.names
        return self.was_join_confirmed if is_joining else self.is_epoch_confirmed

    def is_given_up(self, node: NodeId) -> bool:
        """Return whether an operator has accepted the latest disk loss of a linked peer."""
        return self.topology.is_given_up(Voter(node, self.incarnations.get(node, "")))

    @property
    def is_voter(self) -> bool:
        """Whether the current epoch names this incarnation as a voter."""
        return self._epochs.is_voter

    @property
    def waits_for_vote(self) -> bool:
        """Whether this node is a member whose incarnation has no vote yet."""
        return not self._epochs.has_vote()

    @property
    def is_regaining_vote(self) -> bool:
        """Whether this node has no vote, and is linked to enough voters to restore it."""
        if not self.waits_for_vote:
            return False
        groups = [[voter.node for voter in group] for group in self.topology.group_voters()]
        return is_majority(groups, self._up)

    def knows_nothing_after(self, epoch: int) -> bool:
        """Return whether this node is a voter of that epoch, and has accepted no next one."""
        return self.is_voter and self.topology.epoch == epoch and not self._epochs.has_voted

    def forget(self, source: Source) -> None:
        """Drop the state of a disconnected client."""
        self._announced_epochs.pop(source, None)

    def current_epoch_message(self) -> EpochMessage:
        """Return the current epoch as a message for a lagging peer."""
        return _encode(self._epochs.current_decision())

    def keep(self, keep: PersistState) -> list[Effect]:
        """Persist the Paxos state, then send its messages.

        An epoch that is already durable is announced at once, to be first on a new link.
        """
        epoch = keep.state.topology.epoch
        if epoch <= self._durable_epoch and all(
            isinstance(send.message, Holds) for send in keep.then
        ):
            return [_to_send(send) for send in keep.then]
        then = partial(self._on_persisted, epoch, keep.then)
        self._store.put_meta(EPOCH_STATE, keep.state.encoded(), OnDurable(then))
        return []

    @property
    def longest_round_trip_ms(self) -> float:
        """The distance to the farthest region; 0 without regions."""
        return self._epochs.round_trips.longest_ms

    def use_round_trips(self, round_trips: RoundTrips) -> None:
        """Lengthen Paxos attempts by the measured distance to other regions."""
        self._epochs.round_trips = round_trips

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            EpochMessage: self._on_paxos_message,
            EpochReport: self._on_report,
            VoteLost: self._on_vote_lost,
            ClientEpoch: self._on_client_epoch,
            AdminRequest: self._on_admin_request,
            AnnounceNode: self._on_announcement,
            TopologyRequest: self._on_topology_request,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Announce the epoch on new links, retry proposals and report progress."""
        fresh, self._up = sorted(up - self._up), set(up)
        self._never_present -= up
        effects = [each for node in fresh for each in self._apply(self._epochs.linked(node))]
        effects += self._apply(self._epochs.expire(now_ms))
        if (self._change or self._transition) and now_ms >= self._report_ms:
            effects += self._report(now_ms)
        due_ms = self._system.deadline()
        if due_ms is not None and now_ms >= due_ms and self.adopted is None:
            effects += self._propose(self._system.plan(self._may_resize(), now_ms), now_ms)
        return effects

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._up.discard(node)
        self._announced_epochs.pop(node, None)
        self._non_member_epochs.pop(node, None)
        return []

    def deadline(self) -> float | None:
        report_ms = self._report_ms if self._change or self._transition else None
        deadlines = self._epochs.deadline(), report_ms, self._system.deadline()
        return min((due_ms for due_ms in deadlines if due_ms is not None), default=None)

    def validate(self) -> None:
        self._epochs.validate()

    def status(self, now_ms: float) -> dict[str, Any]:
        topology, change = self.topology, self._change
        optional: dict[str, Any] = {"waits_for_vote": True} if self.waits_for_vote else {}
        if not self.is_epoch_confirmed:
            optional["waits_for_epoch"] = True
        if candidates := self._candidates.list_waiting(now_ms):
            optional["candidates"] = [each.describe() for each in candidates.values()]
        if change is None:
            waits = list(self._transition.waits_for()) if self._transition else []
            return {"change": None, "tables_wait_for": waits, **optional}
        up, what = self._up | {self._me.node}, describe_change(topology)
        progress = {"epoch": topology.epoch, "what": what, **change.progress(up)}
        if blockers := describe_blockers(change, up):
            progress["blockers"] = blockers
        waits = list(progress["waiting"]) if topology.is_resizing else []
        return {"change": progress, "tables_wait_for": waits, **optional}

    def _on_paxos_message(
        self, source: NodeId, message: EpochMessage, now: Instant
    ) -> list[Effect]:
        self._wall_ms = now.wall_ms
        try:
            decoded = decode_message(message.step, message.fields)
            if self.awaited_witnesses and not isinstance(decoded, Decided | Holds):
                return []  # The proposer tries again.
            effects = self._epochs.handle(source, decoded, now.monotonic_ms)
        except InvalidRequest as error:
            return [Disconnect(source, str(error))]
        if isinstance(decoded, Holds):
            is_member = source in self.topology.members
            epochs: dict[Any, int] = (
                self._announced_epochs if is_member else self._non_member_epochs
            )
            epochs[source] = max(decoded.epoch, epochs.get(source, 0))
        return self._apply(effects)

    def _apply(self, decisions: list[EpochEffect]) -> list[Effect]:
        """Carry out Paxos effects. An adopted epoch is left in `adopted` for NodeCore."""
        adopts = any(isinstance(decision, Adopted) for decision in decisions)
        effects: list[Effect] = []
        for decision in decisions:
            if isinstance(decision, SendPaxos):
                effects.append(_to_send(decision))
            elif isinstance(decision, PersistState):
                if adopts:
                    self.adopted = decision
                else:
                    effects += self.keep(decision)
            elif isinstance(decision, ProposalResult):
                effects += self._reply(decision)
            else:
                self._start_tracking()
                self._system.follow(self.topology)
                self._durable_epoch = min(self._durable_epoch, self.topology.epoch - 1)
                self._reclassify_peers()
                clients = [source for source in self._announced_epochs if isinstance(source, int)]
                news = NewEpoch(NEW_EPOCH, 0, self.topology.epoch)
                effects += [Send(client, news) for client in clients]
        self.is_epoch_confirmed = self._epochs.is_epoch_confirmed
        self._barrier = self._compute_barrier()
        return effects

    def _list_substitutes(self) -> Collection[NodeId]:
        """Any member, even a joining one or a further worker, may be the last to know an epoch."""
        epoch, me = self.topology.epoch, self._me.node
        others = [node for node in self.topology.members if node != me]
        is_agreed = all(self._announced_epochs.get(node) == epoch for node in others)
        return self.reverted if is_agreed else ()

    def _reclassify_peers(self) -> None:
        """Bar removed members, and credit new members with the epoch they announced earlier."""
        members = self.topology.members
        named = [source for source in self._announced_epochs if isinstance(source, str)]
        epochs = self._non_member_epochs | {
            node: self._announced_epochs.pop(node) for node in named
        }
        self._announced_epochs.update(
            {node: epoch for node, epoch in epochs.items() if node in members}
        )
        self._non_member_epochs = {
            node: epoch for node, epoch in epochs.items() if node not in members
        }

    def _on_persisted(self, epoch: int, then: tuple[SendPaxos, ...], now_ms: float) -> list[Effect]:
        self._durable_epoch = max(self._durable_epoch, epoch)
        return [_to_send(send) for send in then]

    def _compute_barrier(self) -> int:
        if not self.is_epoch_confirmed:
            return UNREACHABLE_EPOCH
        topology = self.topology
        return max(topology.base_epoch if topology.moved else 0, topology.schema.version)

    def _barrier_epoch(self) -> int:
        """Return the newest epoch that changed tables or may have been joint; 0 if none."""
        topology, base = self.topology, self.topology.base_epoch
        tables = min(topology.schema.version, base)
        if not topology.moved:
            return tables if tables > 1 else 0
        return max(tables, base if topology.is_joint else base - 1)

    def _start_tracking(self) -> None:
        """Track the ring change or quorum transition that this epoch starts, if any."""
        topology, schema, previous = self.topology, self.topology.schema, self._change
        self._change = self._transition = self._hints_ended_ms = None
        self._in_sync, self._report_ms = False, 0.0
        self._newcomers = Newcomers(topology, self._newcomers)
        self._candidates.forget(topology.members)
        if topology is not self._tracked:
            self._follow_history(topology)
        if topology.is_joint:
            self._change = RingChange(topology, list_quorums(topology))
            if previous is not None:
                self._change.continue_from(previous)
        elif schema.before:
            self._transition = QuorumTransition(topology)

    def _follow_history(self, topology: Topology) -> None:
        before = self._tracked
        if topology.history is None and topology.base_epoch > before.epoch + 1:
            self.history = _assume_history(topology)
        else:
            self.history = topology.history or self._advance_history(topology)
        self._tracked = topology
        if self.history.change_epoch > before.epoch:
            self._never_present = {*self.history.absent} - self._up
            self._wiped = set()
        for table in [*filter(topology.schema.is_dropped, self.watched_ms)]:
            del self.watched_ms[table]

    def _advance_history(self, after: Topology) -> RingHistory:
        before = self._tracked
        first_epoch = before.copy_start.epoch if before.history else before.epoch
        history = self.history.advance(
            before.rings,
            after.rings,
            before.schema.effective_tables(),
            handover_epoch=first_epoch,
            down={*before.members} - self._up - {self._me.node},
        )
        if self.history.former is None and self.upgrades.versions.active < V_FORMER_LOGS:
            return history
        left = sorted({*before.ring.names} - {*after.members})
        history = history._replace(former=self.history.former or ())
        return history.add_former(left, before.ring, after.epoch)

    def _add_history(self, planned: Topology) -> Topology:
        if not planned.moved:
            return planned
        return planned._replace(history=self._advance_history(planned))

    def _report(self, now_ms: float) -> list[Effect]:
        """Broadcast this node's progress, and finalize if all members are ready."""
        tracker = self._change or self._transition
        assert tracker is not None, "no change in progress"
        topology = self.topology
        slowdown = len(topology.members) / REPORTING_WORKERS if topology.has_workers else 1
        self._report_ms = now_ms + REPORT_MS * max(slowdown, 1)
        incarnation, lacking, hints = self._me.incarnation, self.lacking(), self.hints()
        flags = self._in_sync, self._is_watched(now_ms)
        tracker.record_progress(
            self._me.node, ProgressReport(self._durable_epoch, incarnation, lacking, hints, *flags)
        )
        others = tuple(sorted(self._up & {*self.topology.members} - {self._me.node}))
        report = EpochReport(
            EPOCH_REPORT, self._durable_epoch, incarnation, _pack_partitions(lacking), hints, *flags
        )
        if self._change is not None:
            self._change.drop_outdated_reports(self.incarnations)
            self._change.expire_absent_leavers(self._up | {self._me.node}, now_ms)
            self._change.track_handover(self._up | {self._me.node}, now_ms)
        if self._transition is not None and not self._in_sync:
            self._check_in_sync(self._transition, now_ms)
        notices = self._report_disk_loss(others)
        return [*notices, Broadcast(others, report), *self._finalize_if_ready(now_ms)]

    def _report_disk_loss(self, peers: Collection[NodeId]) -> list[Effect]:
        if self._change is None or not self.waits_for_vote:
            return []
        self._wiped.add(self._me.node)
        return [Send(peer, VoteLost(VOTE_LOST)) for peer in peers]

    def _on_vote_lost(self, source: NodeId, message: VoteLost, now: Instant) -> list[Effect]:
        self._wiped.add(source)
        return []

    def _is_watched(self, now_ms: float) -> bool:
        """Return whether a stream has lately polled a table that the change endangers."""
        watched = [id for id, ms in self.watched_ms.items() if now_ms - ms < CONSUMER_PAUSE_MS]
        return bool(watched and self._change and {*watched} & {*self._change.list_endangered()})

    def _check_in_sync(self, transition: QuorumTransition, now_ms: float) -> None:
        """After all old hints are delivered, wait for a full anti-entropy match.

        The repaired records must be durable before this node reports that it is in sync.
        """
        if self._hints_ended_ms is None:
            self._hints_ended_ms = now_ms if transition.has_no_hints() else None
        elif self.in_sync_since(self._hints_ended_ms):
            self._store.put_meta(
                SYNC_BARRIER, b"", OnDurable(partial(self._on_sync_durable, transition))
            )

    def _on_sync_durable(self, transition: QuorumTransition, now_ms: float) -> list[Effect]:
        self._in_sync = transition is self._transition
        return []

    def _on_report(self, source: NodeId, message: EpochReport, now: Instant) -> list[Effect]:
        tracker = self._change or self._transition
        if tracker is not None:
            lacking = {
                partition: reason
                for reason, packed in message.lacking
                for partition in _unpack_partitions(packed)
            }
            _, epoch, incarnation, _, hints, in_sync, is_watched = message
            self._newcomers.record_report(source, epoch)
            tracker.record_progress(
                source, ProgressReport(epoch, incarnation, lacking, hints, in_sync, is_watched)
            )
        return []

    def _finalize_if_ready(self, now_ms: float) -> list[Effect]:
        """Propose the change's next epoch if this node is the first reachable voter."""
        switch = self._newcomers.plan(self._up | {self._me.node}, now_ms)
        if not self._is_first_voter():
            return []
        if self._change is not None and self._change.may_finish(self._up | {self._me.node}, now_ms):
            topology = self._change.finished()
        elif self._transition is not None and self._transition.is_ready():
            schema = self.topology.schema.finish_transitions()
            topology = with_schema(self.topology, schema, "altered tables are in sync")
        elif switch is not None:
            topology = switch
        else:
            return []
        return self._propose(topology, now_ms)

    def _is_first_voter(self) -> bool:
        reachable = self._up | {self._me.node}
        voters = (voter.node for voter in self.topology.voters if voter.node in reachable)
        return next(voters, "") == self._me.node

    def _may_resize(self) -> bool:
        """Return whether this node should start an automatic resize, and it could finish."""
        others = [node for node in self.topology.members if node != self._me.node]
        is_proposer = self.is_voter and self._is_first_voter()
        is_restoring = self.topology.schema.restores.of_cluster is not None
        return is_proposer and not is_restoring and all(map(self.holds, others))

    def _propose(self, topology: Topology | None, now_ms: float) -> list[Effect]:
        """Propose an epoch that no client waits for."""
        if topology is None:
            return []
        topology = self._add_history(topology)
        return self._apply(self._epochs.propose(NO_TICKET, topology, now_ms + FINISH_MS, now_ms))

    def _on_client_epoch(self, source: Source, message: ClientEpoch, now: Instant) -> list[Effect]:
        self._announced_epochs[source] = message.epoch
        return []

    def _on_topology_request(
        self, source: Source, message: TopologyRequest, now: Instant
    ) -> list[Effect]:
        return [
            Send(source, TopologyResponse(TOPOLOGY_RESPONSE, message.id, self.topology.encoded()))
        ]

    def _on_announcement(self, source: Source, message: AnnounceNode, now: Instant) -> list[Effect]:
        verdict, text = "won", ""
        try:
            self._candidates.record(message, now.monotonic_ms)
        except InvalidRequest as error:
            verdict, text = "refused", str(error)
        self._candidates.forget(self.topology.members)
        return [
            Send(
                source,
                AdminResponse(ADMIN_RESPONSE, message.id, verdict, self.topology.epoch, text),
            )
        ]

    def _on_admin_request(
        self, source: Source, message: AdminRequest, now: Instant
    ) -> list[Effect]:
        """Propose or force a change. The response is sent when the outcome is known."""
        now_ms, self._wall_ms = now.monotonic_ms, now.wall_ms
        try:
            command = parse_command(message.action, message.fields)
            if isinstance(command, FinalizeUpgrade):
                if (
                    not self.is_epoch_confirmed
                ):  # its member list may omit a node that runs the old release
                    reason = f"{self._me.node} is recovering from a disk loss; try again"
                    raise Failure(Code.NOT_SERVING, reason).error()
                text = f"protocol {PROTOCOL_MAX} is active"
                done = AdminResponse(ADMIN_RESPONSE, message.id, "won", self.topology.epoch, text)
                return self.upgrades.finalize(Send(source, done))
            context = self._build_context()._replace(
                candidates=self._candidates.list_waiting(now_ms),
                is_gathering=self._candidates.is_gathering(now_ms),
                never_present=self._never_present,
                wiped=self._wiped,
                planner=self.find_planner(source, message),
            )
            plan = plan_command(command, message.epoch, context)
            if plan is self.topology:
                done = AdminResponse(ADMIN_RESPONSE, message.id, "won", message.epoch, UNCHANGED)
                return [Send(source, done)]
            if isinstance(plan, Topology) and not self.admit(source, message, plan):
                return []
        except StillPlanning:
            return []
        except (InvalidRequest, Unavailable) as error:
            verdict = "busy" if isinstance(error, Unavailable) else "refused"
            refused = AdminResponse(
                ADMIN_RESPONSE, message.id, verdict, self.topology.epoch, str(error)
            )
            return [Send(source, refused)]
        if isinstance(plan, Postponed):
            busy = AdminResponse(
                ADMIN_RESPONSE, message.id, "busy", self.topology.epoch, plan.reason
            )
            return [Send(source, busy), *self._propose(plan.preparation, now_ms)]
        ticket, plan = next(self._tickets), self._add_history(plan)
        self._pending_commands[ticket] = (source, message.id)
        if plan.epoch >= self.topology.epoch + FORCED_STEP:
            return self._apply(self._epochs.force(ticket, plan))
        if not {*plan.members} <= {*self.topology.members}:
            plan = await_newcomers(plan, self._up | {self._me.node}, self.unresponsive)
        return self._apply(self._epochs.propose(ticket, plan, now_ms + PROPOSAL_MS, now_ms))

    def _build_context(self) -> CommandContext:
        return CommandContext(
            self._me,
            self.is_voter,
            self.topology,
            self._change,
            self.addresses(),
            self._up,
            self._limits,
            self.upgrades.versions.active,
            self.draw_id_gap,
            {node for node in self._up if self._announced_epochs.get(node) == self.topology.epoch},
            self._wall_ms,
            self.was_closed,
        )

    def _reply(self, result: ProposalResult) -> list[Effect]:
        pending = self._pending_commands.pop(result.ticket, None)
        if pending is None:
            return []
        source, id = pending
        epoch, change = result.topology.epoch, result.topology.change
        text = {
            "won": f"epoch {epoch} is decided: {change}",
            "lost": f"another change won epoch {epoch}: {change}",
            "open": "not decided in time, but it may still be; check the ring before retrying",
            "busy": "this node is proposing another epoch; try again",
        }[result.verdict]
        return [Send(source, AdminResponse(ADMIN_RESPONSE, id, result.verdict, epoch, text))]


def _assume_history(topology: Topology) -> RingHistory:
    return RingHistory.assume(topology.base_epoch, has_moved=topology.moved)


def _to_send(send: SendPaxos) -> Send:
    return Send(send.to, _encode(send.message))


def _encode(message: PaxosMessage) -> EpochMessage:
    return EpochMessage(EPOCH_MESSAGE, *encode_message(message))


def _pack_partitions(lacking: dict[PartitionId, str]) -> tuple[tuple[str, bytes], ...]:
    packed: dict[str, bytearray] = {}
    for partition, reason in lacking.items():
        packed.setdefault(reason, bytearray()).extend(partition.to_bytes(2, "big"))
    return tuple((reason, bytes(partitions)) for reason, partitions in packed.items())


def _unpack_partitions(packed: bytes) -> list[PartitionId]:
    return [
        PartitionId(int.from_bytes(packed[at : at + 2], "big")) for at in range(0, len(packed), 2)
    ]
