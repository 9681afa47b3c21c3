"""What a coordinator remembers of a get, and whom it asks next."""

from dynamo.component import Decision
from dynamo.coordination.peers import Peers
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.reads.sloppy_read import SloppyRead
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.non_owner import HintStore
from dynamo.errors import CorruptData
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import REPLICA_GET, Get, ReplicaGet
from dynamo.model.keys import partition_of_key
from dynamo.model.load import Wait
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.ports import NO_HINT
from dynamo.records.codec import DIGEST_BYTES
from dynamo.ring.quorums import OwnerQuorum


class PendingGet:
    id: int
    """The id of the requests to the replicas."""
    local: bytes | None = None
    may_add_fallbacks: bool = False
    sloppy: SloppyRead | None = None
    """Set once fallback nodes are candidates."""
    is_hedged: bool = False
    is_damaged: bool = False
    shares_record: bool = False
    partial_r: int = 0
    """R if the read may have to wait for a current owner (`freshness`), otherwise 0."""
    holders: OwnerQuorum | None = None
    """The owners that must hold the result, until a blocking repair has sent it to them."""

    def __init__(
        self, source: Source, request: Get, key: ItemKey, read: QuorumRead, now: Instant
    ) -> None:
        self.source = source
        self.request = request
        self.key = key
        self.read = read
        self.started_ms, self.wall_ms = now
        self.candidates: list[NodeId] = []
        """The replicas that have not been asked, best first."""
        self.sent_ms: dict[NodeId, float] = {}

    def ask(self, peers: Peers, count: int, now_ms: float) -> list[Decision]:
        """Ask the best candidates. One that has the same record as this node only says so."""
        known = self.local[:DIGEST_BYTES] if self.local else None
        requests: list[Decision] = []
        for _ in range(count):
            node = self.candidates.pop(0)
            self.read.ask(node)
            self.sent_ms[node] = now_ms
            peers.record_request(node, now_ms)
            requests.append(Send(node, ReplicaGet(REPLICA_GET, self.id, self.key, known)))
        return requests

    def list_owners(self, state: CoordinatorState) -> tuple[NodeId, ...]:
        return state.owners(partition_of_key(self.key), state.tables[self.request.table])

    def add_fallbacks(self, state: CoordinatorState, hints: HintStore, now_ms: float) -> None:
        """Let the fallbacks of a sloppy table answer for owners."""
        if not self.may_add_fallbacks:
            return
        self.may_add_fallbacks = False
        request = self.request
        table = state.tables[request.table]
        self.sloppy = SloppyRead(
            state, partition_of_key(self.key), table, self.read.quorum, request.r, request.pr
        )
        order = self.sloppy.fallbacks
        self.read.quorum = self.read.quorum.with_fallbacks(order)
        self.candidates += state.peers.by_preference([at for at in order if at != state.me], now_ms)
        if state.me not in order:
            return
        try:
            self.local = hints.find_writes(self.key, self.sloppy.owners)
        except CorruptData:
            return
        self.read.ask(state.me)
        self.read.count(state.me, self.local, NO_HINT if self.local is None else "")

    def describe_wait(self, now_ms: float, *, has_failed: bool) -> Wait:
        """Name the replicas that took at least half of the time; a hedge may have been quick."""
        last = [] if has_failed else self.read.answers[-1:]
        nodes = [node for node, _ in last] + self.read.pending
        half_ms = (self.started_ms + now_ms) / 2
        return Wait("read", tuple([at for at in nodes if self.sent_ms.get(at, 0.0) <= half_ms]))
