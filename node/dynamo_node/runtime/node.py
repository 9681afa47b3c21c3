"""A node on asyncio: kernel, store and links joined; it decides nothing.

    link ─ messages ─▶ kernel.handle ─▶ effects ─▶ links
                             ▲ │
                   Persisted │ ▼ writes
                          store driver

Whatever happens is handed to the kernel in one call with one reading of the clocks, and its
effects are performed at once; a message for several peers is packed once.
"""

import asyncio
import time
from collections.abc import Callable
from itertools import count
from typing import Any, Final

import structlog

from dynamo.config import ClusterConfig, TableConfig
from dynamo.coordination.writes.write_window import WriteWindow
from dynamo.errors import CorruptData, DynamoError, StorageFailed
from dynamo.kernel.kernel import Kernel
from dynamo.kernel.node_core import NodeCore, RejoinRequired
from dynamo.messages.batch import BatchResponse, ReplicaRecords
from dynamo.messages.events import (
    Broadcast,
    ClientGone,
    Disconnect,
    Effect,
    Event,
    PeerDown,
    PeerUp,
    Persisted,
    Received,
    Send,
    Source,
    Tick,
)
from dynamo.messages.kv import GetResponse, ReplicaMerged, ReplicaPage, ReplicaRecord
from dynamo.messages.membership import ADMIN_REQUEST
from dynamo.messages.query import QueryResponse, ReplicaRange
from dynamo.messages.snapshot import SnapshotPage
from dynamo.messages.stream import ChangesResponse, WatchResponse
from dynamo.messages.strong import AcceptorStateResponse, StrongResponse
from dynamo.messages.versions import ReplicaVersionsResponse, VersionsResponse
from dynamo.metrics import JOURNEY_BOUNDS_MS, Histogram, Metrics
from dynamo.model.types import Instant, NodeId
from dynamo.protocol import PROTOCOL_MIN
from dynamo.repair.recovery.boot import ROLLED_BACK, Boot
from dynamo.storage.port import Engine
from dynamo.util.tuples import made
from dynamo.wire.frames import pack_message
from dynamo.wire.handshake import Hello
from dynamo.wire.link import Link
from dynamo_node.api.node_api import Answer, Request
from dynamo_node.api.retries import asked_through
from dynamo_node.runtime.peer_boots import PeerBoots
from dynamo_node.runtime.storage_driver import StoreDriver

TICK_S: Final = 0.005
"""How precisely deadlines are kept while there are any. Lower: more wake-ups under load."""

MESSAGES_AT_ONCE_MAX: Final = 32
"""Of a longer frame, so many messages are answered before it is seen whether the answers are taken.
Higher: a client that reads nothing makes this node hold more for a moment (at worst so many records
of the largest size); lower: more calls of the kernel under load."""

LOCAL_CALLS: Final = 0
"""The source of requests that come through this node's own door."""

log = structlog.get_logger()


class Node:
    """The running node: reports of links and store go in, what the kernel wants comes out."""

    def __init__(
        self,
        config: ClusterConfig,
        core: NodeCore,
        engine: Engine,
        boot: Boot,
        me: NodeId,
        metrics: Metrics,
    ) -> None:
        self.core, self.engine, self.me, self.metrics = core, engine, me, metrics
        self.config, self._boot = config, boot
        self._boots = PeerBoots(engine)
        self._old_copies: dict[NodeId, int] = {}
        self._links: dict[Source, Link] = {}
        self.journeys: dict[NodeId, Histogram] = {}
        """How long frames of each member were under way to this node, in ms."""
        self._numbers = count(1)
        self._calls: dict[int, asyncio.Future[Answer]] = {}
        self._call_numbers = count(1)
        # The rest of a link's send buffer is for small writes, reads and repair.
        self._window = WriteWindow(config.node(me).limits.link_bytes_max // 3)
        self._ticking = False
        self._alarm: asyncio.TimerHandle | None = None
        self._epoch = core.epoch
        self.members_changed = asyncio.Event()
        """Set when an epoch with other members may be in force."""
        self.link_lost = asyncio.Event()
        """Set when the next link to a member is lost; another one takes its place then."""
        self.knocked = asyncio.Event()
        """Set when the next member knocks: it has just started, and is this node's to dial."""
        self.absent: set[NodeId] = set()
        """Members that could not be reached when they were last tried."""
        self._rebuilding = core.kernel.missing_partitions()
        self._loop = asyncio.get_running_loop()
        self.driver: StoreDriver | None = None
        self._drained: asyncio.Event | None = None
        self.failed: asyncio.Future[None] = self._loop.create_future()
        """Ends with the error that ends the node."""

    @property
    def kernel(self) -> Kernel:
        """That of the present epoch."""
        return self.core.kernel

    # links

    def hello(self, theirs: Hello | None) -> Hello:
        """This node's introduction."""
        is_client = theirs is not None and theirs.role == "client"
        return Hello(
            role="node",
            name=self.me,
            cluster=self.config.fingerprint(),
            version_min=PROTOCOL_MIN if is_client else self.kernel.scope.protocol,
            incarnation=self._boot.incarnation,
            boot=self._boot.number,
            boot_history=self._boot.history if theirs is None or theirs.role == "node" else (),
            durability=self.config.node(self.me).durability,
            boot_remembered=None if theirs is None else self._boots.above(theirs),
            epoch=self.core.topology.epoch,
            learns=theirs is not None and (self._learns_from(theirs) or self._teaches(theirs)),
        )

    def hello_to(self, peer: NodeId) -> Hello:
        """The introduction to a peer that this node dials: also, if its disk turned out to be an
        old copy, word of the later start, so that it can rebuild."""
        return self.hello(None)._replace(boot_remembered=self._old_copies.pop(peer, None))

    def opened(self, link: Link, hello: Hello) -> None:
        """A link is open: a peer takes the place of its older link, a client gets a number."""
        if self._drained is not None:
            link.close(f"{self.me} is stopping")
        elif hello.role == "client":
            link.tag = next(self._numbers)
            self._links[link.tag] = link
        else:
            self._peer_opened(link, hello)

    def received(self, link: Link, messages: list[Any]) -> None:
        """A frame's messages."""
        for first in range(0, len(messages), MESSAGES_AT_ONCE_MAX):
            if link.tag is None or not link.is_open:
                return
            part = messages
            if len(messages) > MESSAGES_AT_ONCE_MAX:
                part = messages[first : first + MESSAGES_AT_ONCE_MAX]
            self.feed(made(Received, (link.tag, part, link.age_ms)))

    def lost(self, link: Link, reason: str | None) -> None:
        """A link has ended."""
        source = link.tag
        if link.violation is not None and not isinstance(source, str):
            log.warning("protocol violation", client=link.address, reason=reason)
        if source is None or self._links.get(source) is not link:  # type: ignore[call-overload]
            return
        del self._links[source]  # type: ignore[arg-type]
        if isinstance(source, int):
            if not (reason is None or reason.startswith("goodbye") or link.violation):
                log.info("client cut off", address=link.address, reason=reason)
            self.feed(ClientGone(source))
            return
        lost, self.link_lost = self.link_lost, asyncio.Event()
        lost.set()
        log.info("peer lost", peer=source, reason=reason)
        self.feed(PeerDown(NodeId(str(source)), reason or "link lost"))

    def is_linked(self, node: NodeId) -> bool:
        """Whether a link to the member is open."""
        return node in self._links

    def has_met_all(self) -> bool:
        """Whether every other member is linked, or was tried and is away."""
        members = self.core.topology.members
        others = [member for member in members if member != self.me] if self.me in members else []
        return all(other in self._links or other in self.absent for other in others)

    def is_serving(self) -> bool:
        """Whether requests are taken and all partitions count."""
        return self._drained is None and not self.kernel.missing_partitions()

    def links(self) -> dict[Source, Link]:
        """All open links, for metrics."""
        return self._links

    # events and effects

    def feed(self, event: Event) -> None:
        """Hand an event to the kernel and perform what it wants; nothing once the node failed."""
        if self.failed.done():
            if self._drained is not None:
                self._drained.set()
            return
        now = made(Instant, (time.monotonic() * 1000, time.time_ns() // 1_000_000))
        try:
            self._handle(event, now)
        except (CorruptData, StorageFailed, RejoinRequired) as error:
            # Damage not of a record, which the kernel bears, but of a whole table, or no answer at
            # all from the disk: a node that went on would fail every link that asks for anything.
            self.fail(error)
            return
        if self.core.epoch != self._epoch:
            self._epoch = self.core.epoch
            log.info("ring changed", epoch=self._epoch, change=self.core.topology.change)
            self.members_changed.set()
        if self.driver is not None:
            self.driver.kick()
        if self._drained is not None and not self.kernel.in_flight():
            self._drained.set()
        if not self._ticking:
            self._ticking = True
            self._loop.call_later(TICK_S, self._tick)

    def persisted(self, tokens: list[Any]) -> None:
        """The store made a group durable."""
        self.feed(Persisted(tokens))

    def fail(self, error: BaseException) -> None:
        """Something happened after which the node must end."""
        if not self.failed.done():
            self.failed.set_exception(error)

    async def drained(self) -> None:
        """Take nothing new; return when every operation in flight is answered."""
        self._drained = asyncio.Event()
        self.core.drain()
        self.feed(Tick())
        await self._drained.wait()

    async def call(self, message: Request, deadline_ms: int) -> Answer:
        """Ask this node as its own client (`Door`); the kernel keeps the deadline."""
        deadline_ms = deadline_ms or self.config.timing.request_timeout_ms
        return await asked_through(self._call, message, deadline_ms)

    async def _call(self, message: Request, deadline_ms: int) -> Answer:
        id = next(self._call_numbers)
        answer: asyncio.Future[Answer] = self._loop.create_future()
        self._calls[id] = answer
        try:
            asked: Any = message
            if message[0] == ADMIN_REQUEST:  # the council has a time of its own
                raw = tuple(asked._replace(id=id))
            else:
                raw = tuple(asked._replace(id=id, deadline_ms=deadline_ms))
            self.feed(Received(LOCAL_CALLS, (raw,)))
            return await answer
        finally:
            del self._calls[id]

    def part_with_strangers(self) -> None:
        """Close the links to who is no member any more."""
        members = self.core.topology.members
        self.absent.intersection_update(members)
        self.journeys = {node: seen for node, seen in self.journeys.items() if node in members}
        for source, link in list(self._links.items()):
            if isinstance(source, str) and source not in members:
                link.close(f"{source} is no member any more")

    def table_by_name(self, name: str) -> TableConfig | None:
        """The table called `name`, if any."""
        return self.core.config.table(name)

    def tables(self) -> tuple[TableConfig, ...]:
        """All that are in force."""
        return self.core.config.tables

    def _handle(self, event: Event, now: Instant) -> None:
        """Process an event, then the queued writes for which it made space."""
        window = self._window
        if isinstance(event, Received):
            event, rejections = window.admit(event, now.monotonic_ms)
            if rejections:
                self.metrics.overloaded += len(rejections)
                self._perform(rejections)
        elif isinstance(event, ClientGone):
            window.disconnect(event.source)
        elif isinstance(event, PeerDown):
            window.disconnect(event.node)
        pending: Event | None = event
        while pending is not None:
            effects = self.core.handle(pending, now)
            self._perform(effects)
            window.complete(effects)
            pending = window.release(now.monotonic_ms)

    def _perform(self, effects: list[Effect]) -> None:
        links = self._links
        for effect in effects:
            if type(effect) is Send:
                if effect.to == LOCAL_CALLS:
                    self._answer_call(effect.message)
                elif (link := links.get(effect.to)) is not None:
                    link.send(effect.message, weight_of(effect.message))
            elif type(effect) is Broadcast:
                packed = pack_message(effect.message)
                for to in effect.to:
                    if (link := links.get(to)) is not None:
                        link.send_packed(packed)
            else:
                assert type(effect) is Disconnect, f"an unknown effect {effect}"
                if (link := links.get(effect.to)) is not None:
                    who = {"client" if isinstance(effect.to, int) else "peer": link.address}
                    log.warning("protocol violation", **who, reason=effect.reason)
                    link.close(effect.reason)

    def _answer_call(self, message: Any) -> None:
        answer = self._calls.get(message.id)
        if answer is not None and not answer.done():
            answer.set_result(message)

    def _tick(self) -> None:
        """Time passes, as long as somebody waits for it and the store is there. An idle node sleeps
        until its next deadline; an event before that looks again, it may have made an earlier one.
        """
        self._ticking = False
        if self._rebuilding and not self.kernel.missing_partitions():
            log.info("rebuilt; this node counts for reads again", partitions=self._rebuilding)
            self._rebuilding = 0
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None
        due_ms = self.kernel.deadline()
        if due_ms is None or (self.driver is not None and self.driver.is_closing):
            return
        left_s = due_ms / 1000 - time.monotonic()
        if left_s <= 0:
            self.feed(Tick())
        else:
            self._alarm = self._loop.call_later(max(left_s, TICK_S), self._woken)

    def _woken(self) -> None:
        if not self._ticking:
            self._tick()

    def _peer_opened(self, link: Link, hello: Hello) -> None:
        """A member introduces itself: check that neither disk is an old copy, then link it."""
        node = NodeId(hello.name)
        if node == self.me or not self.core.admits(node, hello.epoch):
            if self._teaches(hello):
                link.send(self.core.reconfiguration.told_of_epoch())
            link.close(f"{node} is not another member of this cluster")
            return
        if hello.boot_remembered is not None and hello.boot_remembered > self._boot.number:
            self.engine.put_meta(ROLLED_BACK, b"1", None)
            self.fail(RolledBack(f"{node} remembers a later start of {self.me} than this disk"))
            return
        if not self._boots.remember(hello):
            above = self._boots.above(hello)
            assert above is not None, "an old copy is below some start"
            self._old_copies[node] = above
            link.close(f"this disk of {node} is older than one that {self.me} has met")
            return
        self.absent.discard(node)
        is_knock = link.is_dialing == (node < self.me)  # the higher name has dialed
        if is_knock and not (hello.learns or self._learns_from(hello)):
            link.close("a knock")
            knocked, self.knocked = self.knocked, asyncio.Event()
            knocked.set()
            return
        older = self._links.get(node)
        link.tag = node
        link.journeys = self.journeys.setdefault(node, Histogram(JOURNEY_BOUNDS_MS))
        self._links[node] = link
        if older is not None:
            older.abort("replaced by a newer link")
            self.feed(PeerDown(node, "replaced by a newer link"))
        log.info("peer linked", peer=node, address=link.address)
        self.feed(PeerUp(node, link.version))

    def _learns_from(self, hello: Hello) -> bool:
        """Whether who introduces itself is a stranger that can tell of a later ring."""
        node = NodeId(hello.name)
        return node not in self.core.topology.members and self.core.admits(node, hello.epoch)

    def _teaches(self, hello: Hello) -> bool:
        """Whether who introduces itself is a node that has left, and was away when it did."""
        topology = self.core.topology
        is_stranger = hello.role == "node" and hello.name not in topology.members
        return is_stranger and hello.epoch < topology.epoch


class RolledBack(DynamoError):
    """This node's disk is an old copy; after a restart it rebuilds from the others."""

    kind = "rolled back"


def weight_of(message: Any) -> int:
    """Of messages that may be large: about how many bytes they take."""
    weigh = _WEIGHTS.get(type(message))
    return 0 if weigh is None else weigh(message)


def _weight_of_items(told: Any) -> int:
    return sum([len(key) + len(record) for key, record in told.items])


def _weight_of_page(told: Any) -> int:
    return sum([len(key) + sum(map(len, payloads)) for key, payloads, _ in told.items])


def _weight_of_link(link: Any) -> int:
    return sum([len(payload or b"") for payload in (link[2], *(link[3] or ()))])


_WEIGHTS: Final[dict[type[Any], Callable[[Any], int]]] = {
    ReplicaRecord: lambda told: len(told.record or b""),
    ReplicaMerged: lambda told: len(told.record or b""),
    GetResponse: lambda told: sum(map(len, told.payloads)),
    BatchResponse: lambda told: sum(map(weight_of, told.answers)),
    ReplicaRecords: lambda told: sum(map(len, filter(None, told.found))),
    StrongResponse: lambda told: len(told.payload or b""),
    AcceptorStateResponse: lambda told: len(told.value or b""),
    QueryResponse: _weight_of_page,
    ReplicaPage: _weight_of_items,
    ReplicaRange: _weight_of_items,
    SnapshotPage: _weight_of_items,
    ReplicaVersionsResponse: lambda told: sum([_weight_of_link(link) for link in told.links]),
    VersionsResponse: lambda told: sum([len(payload or b"") for _, payload in told.versions]),
    ChangesResponse: lambda told: sum(map(len, told.keys)),
    WatchResponse: lambda told: sum(map(len, told.keys)),
}
"""By kind: whatever is sent to one peer or client passes here, and most of it is small."""
