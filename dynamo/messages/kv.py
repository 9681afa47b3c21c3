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

from typing import Any, Final, NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.anti_entropy import Floor, are_floors
from dynamo.messages.registry import Recovery, declare
from dynamo.messages.validation import (
    holds_causes,
    holds_hint,
    holds_ids,
    holds_items,
    holds_key,
    holds_payloads,
)
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId, Stamp, TableId

DIGEST_ONLY: Final = b""
"""As `known` in a ReplicaGet: answer with the digest alone."""


def _check_page(raw: tuple[Any, ...]) -> bool:
    return holds_items(raw) and are_floors(raw[5])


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


PUT = declare(Put, 10, from_clients=True, recovery=Recovery.SLOPPY_ONLY)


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


GET = declare(Get, 11, from_clients=True, recovery=Recovery.SLOPPY_ONLY)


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


OUTCOME_REQUEST = declare(OutcomeRequest, 12, from_clients=True, recovery=Recovery.REFUSE)


class RepairRequest(NamedTuple):
    """A reader saw the owners differ on this item. Not answered."""

    kind: int
    key: ItemKey


REPAIR_REQUEST = declare(
    RepairRequest, 13, check=lambda raw: len(raw[1]) >= ITEM_KEY_BYTES_MIN, from_clients=True
)


class ClusterRequest(NamedTuple):
    """Which ring, tables and limits hold?"""

    kind: int
    id: int


CLUSTER_REQUEST = declare(ClusterRequest, 14, from_clients=True)


class CompactRequest(NamedTuple):
    """Start compaction; answered by `StatusResponse`. Send only to nodes whose status has `disk`."""

    kind: int
    id: int


COMPACT_REQUEST = declare(CompactRequest, 140, from_clients=True)


class StatusRequest(NamedTuple):
    """How is this node?"""

    kind: int
    id: int


STATUS_REQUEST = declare(StatusRequest, 15, from_clients=True)


class ReplicaPut(NamedTuple):
    """Merge this record (or what its patch makes of yours) into yours, durably. `base`: the digest
    of the one that it was built on (empty: unknown); who holds that need not look inside."""

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes


REPLICA_PUT = declare(ReplicaPut, 20, check=holds_key, epoch_check=True)


class ReplicaGet(NamedTuple):
    """Your record. `known` is the digest of one the asker has: then say only Same if equal; or
    DIGEST_ONLY."""

    kind: int
    id: int
    key: ItemKey
    known: bytes | None


REPLICA_GET = declare(
    ReplicaGet, 21, check=holds_key, from_clients=True, epoch_check=True, recovery=Recovery.REFUSE
)


class ReplicaScan(NamedTuple):
    """Your records of a partition after a key (empty: from the start), one page."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey


REPLICA_SCAN = declare(ReplicaScan, 22, check=lambda raw: 0 <= raw[2] < 1 << 16)


class HintPut(NamedTuple):
    """Keep this record durably for `owner`, which is absent, and hand it over when it is back (the
    paper's section 4.6). Otherwise as ReplicaPut."""

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes
    owner: NodeId


HINT_PUT = declare(HintPut, 60, check=holds_hint, epoch_check=True)


class PutResponse(NamedTuple):
    """The write is durable at W replicas."""

    kind: int
    id: int
    context: bytes
    stamp: Stamp


PUT_RESPONSE = declare(PutResponse, 30)


class GetResponse(NamedTuple):
    """The live values (none: not found) and the context that covers them."""

    kind: int
    id: int
    payloads: tuple[bytes, ...]
    context: bytes
    stamp: Stamp


GET_RESPONSE = declare(GetResponse, 31, check=holds_payloads)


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


FAILED = declare(Failed, 32, check=holds_causes)


class OutcomeResponse(NamedTuple):
    """`state` is one of `applied`, `not applied`, `unknown`."""

    kind: int
    id: int
    state: str


OUTCOME_RESPONSE = declare(OutcomeResponse, 33)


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


CLUSTER_RESPONSE = declare(ClusterResponse, 34)


class StatusResponse(NamedTuple):
    """Plain words and numbers for `dynamo status`."""

    kind: int
    id: int
    status: dict[str, Any]


STATUS_RESPONSE = declare(StatusResponse, 35)


class ReplicaStored(NamedTuple):
    """These records are durable here, byte for byte. All of one log group in one message;
    `whole` unless this replica is rebuilding their partitions."""

    kind: int
    ids: tuple[int, ...]
    whole: bool


REPLICA_STORED = declare(ReplicaStored, 40, check=holds_ids)


class ReplicaMerged(NamedTuple):
    """Durable here, but this replica knew more: the merged record."""

    kind: int
    id: int
    record: bytes


REPLICA_MERGED = declare(ReplicaMerged, 41)


class ReplicaSame(NamedTuple):
    """My record has the digest that you know."""

    kind: int
    id: int


REPLICA_SAME = declare(ReplicaSame, 42)


class ReplicaRecord(NamedTuple):
    """My record, None if I hold nothing."""

    kind: int
    id: int
    record: bytes | None


REPLICA_RECORD = declare(ReplicaRecord, 43)


class ReplicaDigest(NamedTuple):
    """The digest of my record, None if I hold nothing."""

    kind: int
    id: int
    digest: bytes | None


REPLICA_DIGEST = declare(ReplicaDigest, 46)


class ReplicaRefused(NamedTuple):
    """I do not count for this request, and why."""

    kind: int
    id: int
    cause: str


REPLICA_REFUSED = declare(ReplicaRefused, 44)


class ReplicaPage(NamedTuple):
    """Records in key order; `last` when the partition ends here; `whole` unless this replica is
    itself rebuilding the partition. `floors`: up to when nobody can tell what became of writes."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    last: bool
    whole: bool
    floors: tuple[Floor, ...] = ()


REPLICA_PAGE = declare(ReplicaPage, 45, check=_check_page)
REPLICA_PARTIAL_PAGE = declare(ReplicaPage, 155, check=_check_page)
"""A page whose partition has corrupt records, which are omitted (protocol 10)."""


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
