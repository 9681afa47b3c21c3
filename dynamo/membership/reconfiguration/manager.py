"""One member's part in ring changes: votes, proposals, reports, and who may still ask for what.

    client ── AdminRequest ──▶ plan ─▶ joint epoch ─▶ proposed (epochs)      answered: AdminResponse
                        └─▶ tables ─▶ the same ring with others ─▶ proposed
    joint  ── EpochReport, now and then, to all ──▶ Change ─▶ ready ─▶ final epoch proposed
    tables were altered ── the same ─────────────▶ Settling ─▶ ready ─▶ as they were wanted
    any adopted epoch ──▶ `adopted`, for the brain, which gives the node a kernel of the new ring

Barrier:  the newest epoch known here that was joint or changed tables. A link over which nobody has
          said to hold it may ask nothing of this node's copies (`is_barred`), so that no quorum of
          before is reached by those who have not heard of what comes after. Nor may who is no
          member any more. A node that lost its disk may have forgotten a barrier: until it is sure
          that it has not, everybody is looked at (`dynamo.kernel.recovery_guard`).

Outlives the kernels of all epochs. What must be durable is kept before a word of it is said.
"""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.change import Change, Quorum, Report
from dynamo.membership.reconfiguration.codec import as_fields, word_from
from dynamo.membership.reconfiguration.epochs import (
    NOBODY,
    STATE,
    Adopted,
    Decision,
    Epochs,
    Keep,
    Say,
    State,
    Told,
)
from dynamo.membership.reconfiguration.member_commands import wanted
from dynamo.membership.reconfiguration.paxos import Holds, Voter
from dynamo.membership.reconfiguration.quorum_transition import QuorumTransition
from dynamo.membership.reconfiguration.table_commands import TABLE_ORDERS, with_tables
from dynamo.membership.topology import Topology, with_schema
from dynamo.membership.upgrade import UpgradeManager
from dynamo.messages.events import Broadcast, Disconnect, Send, Source
from dynamo.messages.membership import (
    ADMIN_RESPONSE,
    EPOCH_MESSAGE,
    EPOCH_REPORT,
    FINALIZE_UPGRADE,
    NEW_EPOCH,
    TOPOLOGY_RESPONSE,
    AdminRequest,
    AdminResponse,
    ClientEpoch,
    EpochMessage,
    EpochReport,
    NewEpoch,
    TopologyRequest,
    TopologyResponse,
)
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_MAX

REPORT_MS = 100.0
"""How often members report while a change is under way. Raising it: a change ends later; lowering
it: more messages, of a few bytes per partition that is not copied yet."""
PROPOSAL_MS = 3000.0
"""How long a change that a client asks for is tried to be decided."""
FINISH_MS = 2000.0
"""The same for the final epoch; it is tried again."""
SETTLED = "settled tables"
"""Node state that says nothing: when it is durable, so is all that was written before."""
EVERYBODY = 1 << 62
"""A barrier that no epoch reaches."""

Addresses = dict[NodeId, tuple[str, int]]


class ReconfigurationManager(Component):
    """Epochs as a part of a node."""

    def __init__(
        self,
        me: Voter,
        state: State,
        store: RecordStore,
        limits: Limits,
        addresses: Addresses,
        upgrades: UpgradeManager,
    ) -> None:
        """`limits`: the cluster's; `addresses`: of the members that this node's own configuration
        names."""
        self._me, self._store, self._limits = me, store, limits
        self._epochs = Epochs(me, state)
        self._configured = addresses
        self.announced: Addresses = {}
        """What members announced in their handshakes; it overrides the ring and cluster.yml."""
        self.upgrades = upgrades
        self._held = state.topology.epoch
        self._heard: dict[Source, int] = {}
        """Which epoch clients and members have said to hold."""
        self._strangers: dict[NodeId, int] = {}
        """The same of linked nodes that are no members here: they may be in an epoch that is yet
        to come here, and nobody says it twice."""
        self._up: set[NodeId] = set()
        self._asked: dict[int, tuple[Source, int]] = {}
        self._tickets = count(NOBODY + 1)
        self._change: Change | None = None
        self._settling: QuorumTransition | None = None
        self._begin()
        self.is_sure = self._epochs.is_sure
        """Whether no former life of this node can have known a newer ring."""
        self._barrier = self._barrier_now()
        self._report_ms = 0.0
        self.lacking: Callable[[], dict[PartitionId, str]] = dict
        """What this node must still copy and why; its kernel says so."""
        self.hints: Callable[[], int] = int
        """How many hints this node must hand over before it may leave; its kernel says so."""
        self.in_sync_since: Callable[[float], bool] = lambda _: False
        """Whether all owners of what this node owns were seen equal with it after that time; its
        kernel says so."""
        self._hints_ended_ms: float | None = None
        self._in_sync = False
        self.adopted: Keep | None = None
        """An epoch is in force that the node's kernel does not serve yet; to be kept first."""

    # what others look at

    @property
    def topology(self) -> Topology:
        """What is in force."""
        return self._epochs.topology

    def addresses(self) -> Addresses:
        """Where all members are that are known."""
        told = {node: (host, port) for node, host, port in self.topology.addresses}
        return {**told, **self._configured, **self.announced}

    def is_barred(self, source: Source) -> bool:
        """Whether not all that is asked there may be done."""
        return self._barrier > 1 and self._heard.get(source, 1) < self._barrier

    def asks_by_older(self, source: Source) -> bool:
        """Whether who asks there may not have heard of the newest joint epoch."""
        return self._heard.get(source, 1) < self._newest_joint()

    def holds(self, node: NodeId) -> bool:
        """Whether a node has said that it holds the present epoch durably."""
        return self._heard.get(node, 0) >= self.topology.epoch

    @property
    def is_voter(self) -> bool:
        """Whether the epoch in force names this life of this node."""
        return self._epochs.is_voter

    @property
    def waits_for_vote(self) -> bool:
        """Whether this node is a member of the ring in force whose life no epoch has named yet."""
        return not self._epochs.has_vote()

    def forget(self, source: Source) -> None:
        """A client is gone."""
        self._heard.pop(source, None)

    def told_of_epoch(self) -> EpochMessage:
        """The present epoch as a word, for one that asks by an older."""
        return _spoken(self._epochs.told())

    def keep(self, keep: Keep) -> list[Any]:
        """Make a state durable, and say then what it is kept for. An epoch that is durable already
        is told at once, so that it is the first word on a new link."""
        epoch = keep.state.topology.epoch
        if epoch <= self._held and all(isinstance(say.word, Holds) for say in keep.then):
            return [_said(say) for say in keep.then]
        then = partial(self._kept, epoch, keep.then)
        self._store.put_meta(STATE, keep.state.encoded(), OnDurable(then))
        return []

    # as a part

    def handlers(self) -> dict[type[Any], Handler]:
        """All messages about members."""
        return {
            EpochMessage: self._word,
            EpochReport: self._reported,
            ClientEpoch: self._client_epoch,
            AdminRequest: self._ask_change,
            TopologyRequest: self._ask_topology,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Tell new links the epoch, try proposals again, report."""
        fresh, self._up = sorted(up - self._up), set(up)
        made = [each for node in fresh for each in self._done(self._epochs.linked(node))]
        made += self._done(self._epochs.expire(now_ms))
        if (self._change or self._settling) and now_ms >= self._report_ms:
            made += self._report(now_ms)
        return made

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Any]:
        """What was said on the link holds no more."""
        self._up.discard(node)
        self._heard.pop(node, None)
        self._strangers.pop(node, None)
        return []

    def deadline(self) -> float | None:
        """When to try or to report."""
        due_ms = self._epochs.deadline()
        if self._change is None and self._settling is None:
            return due_ms
        return self._report_ms if due_ms is None else min(due_ms, self._report_ms)

    def validate(self) -> None:
        """Assert the invariants."""
        self._epochs.validate()

    def status(self, now_ms: float) -> dict[str, Any]:
        """The change under way, if any, and what altered tables wait for."""
        topology, change = self.topology, self._change
        if change is None:
            waits = list(self._settling.waits_for()) if self._settling else []
            return {"change": None, "tables_wait_for": waits}
        told = {"epoch": topology.epoch, "what": topology.change, **change.figures()}
        return {"change": told, "tables_wait_for": []}

    # words between members

    def _word(self, source: NodeId, message: EpochMessage, now: Instant) -> list[Any]:
        try:
            word = word_from(message.step, message.fields)
            made = self._epochs.handle(source, word, now.monotonic_ms)
        except InvalidRequest as error:
            return [Disconnect(source, str(error))]
        if isinstance(word, Holds):
            is_member = source in self.topology.members
            heard: dict[Any, int] = self._heard if is_member else self._strangers
            heard[source] = max(word.epoch, heard.get(source, 0))
        return self._done(made)

    def _done(self, decisions: list[Decision]) -> list[Any]:
        """What the epochs decided, as effects; an adopted epoch waits for the brain."""
        adopts = any(isinstance(decision, Adopted) for decision in decisions)
        made: list[Any] = []
        for decision in decisions:
            if isinstance(decision, Say):
                made.append(_said(decision))
            elif isinstance(decision, Keep):
                if adopts:
                    self.adopted = decision
                else:
                    made += self.keep(decision)
            elif isinstance(decision, Told):
                made += self._told(decision)
            else:
                self._begin()
                self._held = min(self._held, self.topology.epoch - 1)
                self._part_strangers()
                clients = [source for source in self._heard if isinstance(source, int)]
                news = NewEpoch(NEW_EPOCH, 0, self.topology.epoch)
                made += [Send(client, news) for client in clients]
        self.is_sure = self._epochs.is_sure
        self._barrier = self._barrier_now()
        return made

    def _part_strangers(self) -> None:
        """Who is no member any more may ask for nothing; who has become one may, by what it said
        before this node knew."""
        members = self.topology.members
        named = [source for source in self._heard if isinstance(source, str)]
        said = self._strangers | {node: self._heard.pop(node) for node in named}
        self._heard.update({node: epoch for node, epoch in said.items() if node in members})
        self._strangers = {node: epoch for node, epoch in said.items() if node not in members}

    def _kept(self, epoch: int, then: tuple[Say, ...], now_ms: float) -> list[Any]:
        self._held = max(self._held, epoch)
        return [_said(say) for say in then]

    # the change under way

    def _barrier_now(self) -> int:
        """What others must hold to be let through unseen; nobody is, while this node is unsure."""
        return self._newest_joint() if self.is_sure else EVERYBODY

    def _newest_joint(self) -> int:
        """The newest joint epoch: this one, or at the latest the one before; or the newest that
        changed tables; 0 without any."""
        topology, tables = self.topology, self.topology.schema.version
        if not topology.moved:
            return tables if tables > 1 else 0
        return max(tables, topology.epoch if topology.is_joint else topology.epoch - 1)

    def _begin(self) -> None:
        """Watch what this epoch leads to, if anything."""
        topology, schema = self.topology, self.topology.schema
        self._change = self._settling = self._hints_ended_ms = None
        self._in_sync, self._report_ms = False, 0.0
        if topology.is_joint:
            tables = schema.in_force()
            quorums = [Quorum(t.n, t.r + t.extra, t.w + t.extra) for t in tables]
            self._change = Change(topology, quorums)
        elif schema.before:
            self._settling = QuorumTransition(topology)

    def _report(self, now_ms: float) -> list[Any]:
        """Tell the others how far this node is; end the change if all are ready."""
        watch = self._change or self._settling
        assert watch is not None, "there is something to report"
        self._report_ms = now_ms + REPORT_MS
        life, lacking, hints = self._me.incarnation, self.lacking(), self.hints()
        watch.heard(self._me.node, Report(self._held, life, lacking, hints, self._in_sync))
        others = tuple(sorted(self._up & {*self.topology.members} - {self._me.node}))
        report = EpochReport(
            EPOCH_REPORT, self._held, life, _grouped(lacking), hints, self._in_sync
        )
        if self._change is not None:
            self._change.give_up_absent(self._up | {self._me.node}, now_ms)
        if self._settling is not None and not self._in_sync:
            self._look_whether_in_sync(self._settling, now_ms)
        return [Broadcast(others, report), *self._finished(now_ms)]

    def _look_whether_in_sync(self, settling: QuorumTransition, now_ms: float) -> None:
        """Once no hints of before are left, this node must be seen equal with its co-owners anew;
        and what came with that be durable here before anybody is told."""
        if self._hints_ended_ms is None:
            self._hints_ended_ms = now_ms if settling.has_no_hints() else None
        elif self.in_sync_since(self._hints_ended_ms):
            self._store.put_meta(SETTLED, b"", OnDurable(partial(self._settled_here, settling)))

    def _settled_here(self, settling: QuorumTransition, now_ms: float) -> list[Any]:
        self._in_sync = settling is self._settling
        return []

    def _reported(self, source: NodeId, message: EpochReport, now: Instant) -> list[Any]:
        watch = self._change or self._settling
        if watch is not None:
            lacking = {
                partition: reason
                for reason, packed in message.lacking
                for partition in _unpacked(packed)
            }
            _, epoch, life, _, hints, in_sync = message
            watch.heard(source, Report(epoch, life, lacking, hints, in_sync))
        return []

    def _finished(self, now_ms: float) -> list[Any]:
        """The final epoch, proposed by the first voter that is there."""
        here = self._up | {self._me.node}
        first = next((voter.node for voter in self.topology.voters if voter.node in here), "")
        if first != self._me.node:
            return []
        if self._change is not None and self._change.is_ready(here):
            wanted = self._change.finished()
        elif self._settling is not None and self._settling.is_ready():
            schema = self.topology.schema.settled()
            wanted = with_schema(self.topology, schema, "altered tables are in sync")
        else:
            return []
        return self._done(self._epochs.propose(NOBODY, wanted, now_ms + FINISH_MS, now_ms))

    # words of clients

    def _client_epoch(self, source: Source, message: ClientEpoch, now: Instant) -> list[Any]:
        self._heard[source] = message.epoch
        return []

    def _ask_topology(self, source: Source, message: TopologyRequest, now: Instant) -> list[Any]:
        return [
            Send(source, TopologyResponse(TOPOLOGY_RESPONSE, message.id, self.topology.encoded()))
        ]

    def _ask_change(self, source: Source, message: AdminRequest, now: Instant) -> list[Any]:
        """Propose what is wanted, or force it; the answer comes when its fate is known."""
        now_ms = now.monotonic_ms
        try:
            if message.action == FINALIZE_UPGRADE:
                text = f"protocol {PROTOCOL_MAX} is active"
                done = AdminResponse(ADMIN_RESPONSE, message.id, "won", self.topology.epoch, text)
                return self.upgrades.finalize(Send(source, done))
            topology = self._wanted(message)
        except (InvalidRequest, Unavailable) as error:
            verdict = "busy" if isinstance(error, Unavailable) else "refused"
            refused = AdminResponse(
                ADMIN_RESPONSE, message.id, verdict, self.topology.epoch, str(error)
            )
            return [Send(source, refused)]
        ticket = next(self._tickets)
        self._asked[ticket] = (source, message.id)
        if message.action == "force":
            return self._done(self._epochs.force(ticket, topology))
        return self._done(self._epochs.propose(ticket, topology, now_ms + PROPOSAL_MS, now_ms))

    def _wanted(self, order: AdminRequest) -> Topology:
        """The epoch that an order comes to. Raises InvalidRequest, Unavailable."""
        if order.action not in TABLE_ORDERS:
            return wanted(order, self.topology, self._change, self.addresses(), self._me)
        if not self.is_voter:
            told = f"{self._me.node} has lost its disk and has no vote yet; try again"
            raise Failure(Code.NOT_SERVING, told).error()
        return with_tables(order, self.topology, self._limits)

    def _told(self, told: Told) -> list[Any]:
        asked = self._asked.pop(told.ticket, None)
        if asked is None:
            return []
        source, id = asked
        epoch, change = told.topology.epoch, told.topology.change
        text = {
            "won": f"epoch {epoch} is decided: {change}",
            "lost": f"epoch {epoch} is another one: {change}",
            "open": "not decided in time; it still may be: look at the ring before trying again",
            "busy": "this node is proposing another epoch; try again",
        }[told.verdict]
        return [Send(source, AdminResponse(ADMIN_RESPONSE, id, told.verdict, epoch, text))]


def _said(say: Say) -> Send:
    return Send(say.to, _spoken(say.word))


def _spoken(word: Any) -> EpochMessage:
    return EpochMessage(EPOCH_MESSAGE, *as_fields(word))


def _grouped(lacking: dict[PartitionId, str]) -> tuple[tuple[str, bytes], ...]:
    packed: dict[str, bytearray] = {}
    for partition, reason in lacking.items():
        packed.setdefault(reason, bytearray()).extend(partition.to_bytes(2, "big"))
    return tuple((reason, bytes(partitions)) for reason, partitions in packed.items())


def _unpacked(packed: bytes) -> list[PartitionId]:
    return [
        PartitionId(int.from_bytes(packed[at : at + 2], "big")) for at in range(0, len(packed), 2)
    ]
