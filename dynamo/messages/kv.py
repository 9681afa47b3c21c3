"""What nodes and clients say to each other, and what shells tell the kernel.

A message is a tuple whose first element is its kind, packed as one msgpack array; kinds below 10
belong to the link. `parse` checks the arity and the type of every field, so that no machine ever
meets a shape that it does not expect. Adding a field or a kind is a new protocol version.

    client -> node   Put, Get, OutcomeRequest, RepairRequest, ClusterRequest, StatusRequest, ReplicaGet,
                     AntiEntropyRequest
    node -> node     the same (a node that owns no replica forwards), ReplicaPut, ReplicaScan,
                     HintPut, and what two owners say while they compare (dynamo.messages.anti_entropy)
     elsewhere        dynamo.messages.batch, _detection, _expiry, _members, _query, _snapshot, …
    answers          PutResponse, GetResponse, OutcomeResponse, Failed, ClusterResponse, StatusResponse,
                     ReplicaStored, ReplicaMerged, ReplicaRecord, ReplicaSame, ReplicaDigest,
                     ReplicaRefused, ReplicaPage
    elsewhere        those of dynamo.messages.batch and its neighbours (_detection, _expiry, …)
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.anti_entropy import EXCHANGE, ExchangeMessage, Floor, are_floors
from dynamo.messages.batch import BATCHES, REPLICA_GETS, REPLICA_PUTS, BatchMessage
from dynamo.messages.gossip import DETECTION, DetectionMessage
from dynamo.messages.membership import MEMBERS, MembersMessage
from dynamo.messages.query import QUERIES, REPLICA_QUERY, QueryMessage
from dynamo.messages.snapshot import SNAPSHOTS, SnapshotMessage
from dynamo.messages.stream import STREAMS, StreamMessage
from dynamo.messages.strong import STRONG, StrongMessage
from dynamo.messages.ttl import EXPIRY, ExpiryMessage
from dynamo.messages.validation import (
    holds_causes,
    holds_hint,
    holds_ids,
    holds_items,
    holds_key,
    holds_payloads,
)
from dynamo.messages.versions import VERSIONS, VersionsMessage
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId, Stamp, TableId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.util.tuples import has_types, made

Source: TypeAlias = NodeId | int
"""Where a message comes from or goes: a peer by name, a client connection by number."""

PUT, GET, OUTCOME_REQUEST, REPAIR_REQUEST, CLUSTER_REQUEST, STATUS_REQUEST = range(10, 16)
COMPACT_REQUEST = 140
REPLICA_PUT, REPLICA_GET, REPLICA_SCAN = range(20, 23)
PUT_RESPONSE, GET_RESPONSE, FAILED, OUTCOME_RESPONSE, CLUSTER_RESPONSE, STATUS_RESPONSE = range(
    30, 36
)
REPLICA_STORED, REPLICA_MERGED, REPLICA_SAME, REPLICA_RECORD = range(40, 44)
REPLICA_REFUSED, REPLICA_PAGE, REPLICA_DIGEST = range(44, 47)
REPLICA_PARTIAL_PAGE = 155
"""Kind of a ReplicaPage whose partition has corrupt records, which are omitted (protocol 10)."""
HINT_PUT = 60

BARRED = frozenset((REPLICA_PUT, REPLICA_GET, REPLICA_GETS, REPLICA_PUTS, HINT_PUT, REPLICA_QUERY))
"""What may be asked of a node's copies only by who has heard of the newest joint epoch."""

DIGEST_ONLY: Final = b""
"""As `known` in a ReplicaGet: answer with the digest alone."""


class Put(NamedTuple):
    """Write, or delete with `payload` None. `w` 0 means the table's."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    context: bytes | None
    payload: bytes | None
    operation: OperationId
    w: int
    strict: bool = False
    """Only owners may count, also where the table is sloppy."""
    retried: bool = False
    """An earlier attempt of this operation may have been applied, or may yet be."""
    ttl_ms: int = 0
    """How long the value lives; 0: as the table has it (dynamo.messages.ttl)."""


class Get(NamedTuple):
    """Read by this coordinator. `r` 0 means the table's."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    r: int
    strict: bool = False
    """As for a Put."""
    blocking_repair: bool = False
    """What is found is durable at W owners before it is told."""


class OutcomeRequest(NamedTuple):
    """What became of an operation on this item? Settles it if every owner answers."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    operation: OperationId


class RepairRequest(NamedTuple):
    """A reader saw the owners differ on this item. Not answered."""

    kind: int
    key: ItemKey


class ClusterRequest(NamedTuple):
    """Which ring, tables and limits hold?"""

    kind: int
    id: int


class CompactRequest(NamedTuple):
    """Start compaction; answered by `StatusResponse`. Send only to nodes whose status has `disk`."""

    kind: int
    id: int


class StatusRequest(NamedTuple):
    """How is this node?"""

    kind: int
    id: int


class ReplicaPut(NamedTuple):
    """Merge this record (or what its patch makes of yours) into yours, durably. `base`: the digest
    of the one that it was built on (empty: unknown); who holds that need not look inside."""

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes


class ReplicaGet(NamedTuple):
    """Your record. `known` is the digest of one the asker has: then say only Same if equal; or
    DIGEST_ONLY."""

    kind: int
    id: int
    key: ItemKey
    known: bytes | None


class ReplicaScan(NamedTuple):
    """Your records of a partition after a key (empty: from the start), one page."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey


class HintPut(NamedTuple):
    """Keep this record durably for `owner`, which is absent, and hand it over when it is back (the
    paper's section 4.6). Otherwise as ReplicaPut."""

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes
    owner: NodeId


class PutResponse(NamedTuple):
    """The write is durable at W replicas."""

    kind: int
    id: int
    context: bytes
    stamp: Stamp


class GetResponse(NamedTuple):
    """The live values (none: not found) and the context that covers them."""

    kind: int
    id: int
    payloads: tuple[bytes, ...]
    context: bytes
    stamp: Stamp


class Failed(NamedTuple):
    """A `Failure` on the wire."""

    kind: int
    id: int
    code: int
    message: str
    needed: int
    got: int
    asked: int
    causes: tuple[tuple[str, str], ...]
    unknown: bool
    retry_after_ms: int


class OutcomeResponse(NamedTuple):
    """`state` is one of `applied`, `not applied`, `unknown`."""

    kind: int
    id: int
    state: str


class ClusterResponse(NamedTuple):
    """Ring, tables and limits as values (dynamo.ring, dynamo.config), and the node's wall clock."""

    kind: int
    id: int
    ring: tuple[Any, ...]
    tables: tuple[Any, ...]
    limits: tuple[Any, ...]
    addresses: dict[str, tuple[str, int]]
    wall_ms: int
    target: tuple[Any, ...]
    """The ring that a change under way leads to; empty if there is none."""


class StatusResponse(NamedTuple):
    """Plain words and numbers for `dynamo status`."""

    kind: int
    id: int
    status: dict[str, Any]


class ReplicaStored(NamedTuple):
    """These records are durable here, byte for byte. All of one log group in one message;
    `whole` unless this replica is rebuilding their partitions."""

    kind: int
    ids: tuple[int, ...]
    whole: bool


class ReplicaMerged(NamedTuple):
    """Durable here, but this replica knew more: the merged record."""

    kind: int
    id: int
    record: bytes


class ReplicaSame(NamedTuple):
    """My record has the digest that you know."""

    kind: int
    id: int


class ReplicaRecord(NamedTuple):
    """My record, None if I hold nothing."""

    kind: int
    id: int
    record: bytes | None


class ReplicaDigest(NamedTuple):
    """The digest of my record, None if I hold nothing."""

    kind: int
    id: int
    digest: bytes | None


class ReplicaRefused(NamedTuple):
    """I do not count for this request, and why."""

    kind: int
    id: int
    cause: str


class ReplicaPage(NamedTuple):
    """Records in key order; `last` when the partition ends here; `whole` unless this replica is
    itself rebuilding the partition. `floors`: up to when nobody can tell what became of writes."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    last: bool
    whole: bool
    floors: tuple[Floor, ...] = ()


Message: TypeAlias = (
    Put
    | Get
    | OutcomeRequest
    | RepairRequest
    | ClusterRequest
    | StatusRequest
    | CompactRequest
    | ReplicaPut
    | ReplicaGet
    | ReplicaScan
    | HintPut
    | PutResponse
    | GetResponse
    | Failed
    | OutcomeResponse
    | ClusterResponse
    | StatusResponse
    | ReplicaStored
    | ReplicaMerged
    | ReplicaSame
    | ReplicaRecord
    | ReplicaDigest
    | ReplicaRefused
    | ReplicaPage
    | BatchMessage
    | DetectionMessage
    | ExchangeMessage
    | ExpiryMessage
    | MembersMessage
    | QueryMessage
    | (SnapshotMessage | StreamMessage | StrongMessage | VersionsMessage)
)


def failed(request: int, failure: Failure) -> Failed:
    """The answer that carries `failure`."""
    return Failed(FAILED, request, *failure)


def failure_of(message: Failed) -> Failure:
    """The inverse of `failed`; a code of a later version is an unavailability."""
    try:
        code = Code(message.code)
    except ValueError:
        code = Code.NOT_SERVING
    return Failure(code, *message[3:])


def parse(raw: tuple[Any, ...]) -> Message:
    """The message in a decoded array. Raises ProtocolViolation for any other shape."""
    try:
        make, types, others, check = _KINDS[raw[0]]
    except (KeyError, IndexError, TypeError) as error:
        raise ProtocolViolation(f"no message is of kind {raw[:1]!r}") from error
    if not has_types(raw, types, others) or (check is not None and not check(raw)):
        raise ProtocolViolation(f"malformed {make.__name__}")
    return made(make, raw)


class _Kind(NamedTuple):
    """How a message of one kind must look."""

    make: type[Message]
    types: tuple[type, ...]
    """The exact types of its fields."""
    others: tuple[type, ...]
    """Of a field that may be absent None's, else the same."""
    check: Callable[[tuple[Any, ...]], bool] | None
    """What types alone do not say about its parts."""


def _kind(
    make: type[Message], *fields: Any, check: Callable[[tuple[Any, ...]], bool] | None = None
) -> _Kind:
    """Fields are types, or a pair of a type and None for one that may be absent."""
    types = [field[0] if isinstance(field, tuple) else field for field in fields]
    others = [type(None) if isinstance(field, tuple) else field for field in fields]
    return _Kind(make, (int, *types), (int, *others), check)


_OPTIONAL = (bytes, None)
_PUT = int, int, int, int, bytes, bytes, _OPTIONAL, _OPTIONAL, bytes, int, bool, bool, int
_PAGES = (*QUERIES, *SNAPSHOTS, *STREAMS, *VERSIONS)
_ELSEWHERE: Any = (*BATCHES, *EXCHANGE, *DETECTION, *MEMBERS, *EXPIRY, *_PAGES, *STRONG)
_KINDS: Final[dict[int, _Kind]] = {
    PUT: _kind(Put, *_PUT),
    GET: _kind(Get, int, int, int, int, bytes, bytes, int, bool, bool),
    OUTCOME_REQUEST: _kind(OutcomeRequest, int, int, int, int, bytes, bytes, bytes),
    REPAIR_REQUEST: _kind(
        RepairRequest, bytes, check=lambda raw: len(raw[1]) >= ITEM_KEY_BYTES_MIN
    ),
    CLUSTER_REQUEST: _kind(ClusterRequest, int),
    STATUS_REQUEST: _kind(StatusRequest, int),
    COMPACT_REQUEST: _kind(CompactRequest, int),
    REPLICA_PUT: _kind(ReplicaPut, int, bytes, bytes, bytes, check=holds_key),
    REPLICA_GET: _kind(ReplicaGet, int, bytes, _OPTIONAL, check=holds_key),
    REPLICA_SCAN: _kind(ReplicaScan, int, int, bytes, check=lambda raw: 0 <= raw[2] < 1 << 16),
    HINT_PUT: _kind(HintPut, int, bytes, bytes, bytes, str, check=holds_hint),
    PUT_RESPONSE: _kind(PutResponse, int, bytes, int),
    GET_RESPONSE: _kind(GetResponse, int, tuple, bytes, int, check=holds_payloads),
    FAILED: _kind(Failed, int, int, str, int, int, int, tuple, bool, int, check=holds_causes),
    OUTCOME_RESPONSE: _kind(OutcomeResponse, int, str),
    CLUSTER_RESPONSE: _kind(ClusterResponse, int, tuple, tuple, tuple, dict, int, tuple),
    STATUS_RESPONSE: _kind(StatusResponse, int, dict),
    REPLICA_STORED: _kind(ReplicaStored, tuple, bool, check=holds_ids),
    REPLICA_MERGED: _kind(ReplicaMerged, int, bytes),
    REPLICA_SAME: _kind(ReplicaSame, int),
    REPLICA_RECORD: _kind(ReplicaRecord, int, _OPTIONAL),
    REPLICA_DIGEST: _kind(ReplicaDigest, int, _OPTIONAL),
    REPLICA_REFUSED: _kind(ReplicaRefused, int, str),
    REPLICA_PAGE: _kind(
        ReplicaPage,
        int,
        tuple,
        bool,
        bool,
        tuple,
        check=lambda raw: holds_items(raw) and are_floors(raw[5]),
    ),
    **{kind: _kind(make, *fields, check=check) for kind, make, fields, check in _ELSEWHERE},
}
_KINDS[REPLICA_PARTIAL_PAGE] = _KINDS[REPLICA_PAGE]


class Ack(NamedTuple):
    """A store token: whom to tell when the record is durable."""

    source: Source
    id: int
    merged: bytes | None
    whole: bool
    asked_ms: float = 0.0


class Received(NamedTuple):
    """Event: one frame's messages, as decoded arrays."""

    source: Source
    messages: Sequence[tuple[Any, ...]]
    age_ms: float = 0.0
    """How long they were under way, as far as can be told."""


class Persisted(NamedTuple):
    """Event: the store made the writes behind these tokens durable."""

    tokens: list[Any]


class PeerUp(NamedTuple):
    """Event: a link to a member is open."""

    node: NodeId
    protocol: int = PROTOCOL_MAX
    """The version negotiated for the link."""


class PeerDown(NamedTuple):
    """Event: the link to a member is lost; what was asked of it will not be answered."""

    node: NodeId
    reason: str


class ClientGone(NamedTuple):
    """Event: a client connection is closed; its answers go nowhere."""

    source: int


class Tick(NamedTuple):
    """Event: a deadline has come."""


Event: TypeAlias = Received | Persisted | PeerUp | PeerDown | ClientGone | Tick


class Send(NamedTuple):
    """Effect: hand a message to a link."""

    to: Source
    message: Message


class Broadcast(NamedTuple):
    """Effect: hand one message to several peers; it is packed once."""

    to: tuple[NodeId, ...]
    message: Message


class Disconnect(NamedTuple):
    """Effect: this peer or client broke the protocol; close its link with the reason."""

    to: Source
    reason: str


Effect: TypeAlias = Send | Broadcast | Disconnect
