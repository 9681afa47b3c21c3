"""Messages for single items, replication and node status.

Put, Get, OutcomeRequest ─▶ their responses, or Failed     from a client or a forwarding node
ReplicaPut, HintPut ──────▶ ReplicaStored, ReplicaMerged or ReplicaRefused
ReplicaGet ───────────────▶ ReplicaRecord, ReplicaSame, ReplicaDigest or ReplicaRefused
ReplicaScan, RegisterScan, DifferenceScan ▶ ReplicaPage
"""

from typing import Any, Final, NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.floors import Floor, are_floors
from dynamo.messages.permissions import (
    ANY_USER,
    CLUSTER_ADMIN,
    READ_ITEM,
    READ_STORED_KEY,
    WRITE_ITEM,
)
from dynamo.messages.registry import Recovery, declare
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.messages.validation import (
    are_records,
    are_rows,
    check_get_response,
    check_hint_put,
    check_key,
    check_replica_stored,
)
from dynamo.model.keys import ITEM_KEY_BYTES_MIN, TABLE_ID_MAX
from dynamo.model.pr import NO_PR
from dynamo.model.table_config import TABLES_MAX
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId, Stamp, TableId

DIGEST_ONLY: Final = b""
"""As `ReplicaGet.known`: respond with the digest only."""
REPEATED: Final = b"\x00"
"""As `ReplicaGet.known`, which matches no digest: load reports have counted this read already."""


def _check_page(raw: tuple[Any, ...]) -> bool:
    return are_records(raw[2]) and are_floors(raw[5])


class Put(NamedTuple):
    """Write a value, or delete if `payload` is None. `w` 0 selects the table's W."""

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
    """Count only owners, even if the table is sloppy."""
    retried: bool = False
    """An earlier attempt of this operation may have been applied, or may yet be."""
    ttl_ms: int = 0
    """0 selects the table's TTL (dynamo.messages.ttl)."""


PUT = declare(Put, 10, from_clients=True, permission=WRITE_ITEM, recovery=Recovery.SLOPPY_ONLY)
MERGEABLE_PUT = declare(
    Put, 650, from_clients=True, permission=WRITE_ITEM, recovery=Recovery.SLOPPY_ONLY
)
"""A put whose caller has a merge function. It has a higher sibling limit."""
PUTS = (PUT, MERGEABLE_PUT)


class Get(NamedTuple):
    """A quorum read coordinated by the recipient. `r` 0 selects the table's R."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    r: int
    strict: bool = False
    """Count only owners, even if the table is sloppy."""
    blocking_repair: bool = False
    """Respond only once the result is durable on W owners."""
    pr: int = NO_PR
    """See `dynamo.model.pr`."""


GET = declare(
    Get, 11, from_clients=True, permission=READ_ITEM, recovery=Recovery.SLOPPY_ONLY, absent=(NO_PR,)
)
EVERY_OWNER = 1 << 16
"""As the `r` of a get in a cluster with regions: read all owners in all of them."""


class OutcomeRequest(NamedTuple):
    """Look up whether an operation was applied, and fence it if no member has it."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    operation: OperationId


OUTCOME_REQUEST = declare(
    OutcomeRequest, 12, from_clients=True, permission=WRITE_ITEM, recovery=Recovery.REFUSE
)


class RepairRequest(NamedTuple):
    """Request read repair of an item. There is no response."""

    kind: int
    key: ItemKey


REPAIR_REQUEST = declare(
    RepairRequest,
    13,
    check=lambda raw: len(raw[1]) >= ITEM_KEY_BYTES_MIN,
    from_clients=True,
    permission=READ_STORED_KEY,
)


class ClusterRequest(NamedTuple):
    """Request the current ring, tables and limits."""

    kind: int
    id: int


CLUSTER_REQUEST = declare(ClusterRequest, 14, from_clients=True, permission=ANY_USER)


class RequestExpired(NamedTuple):
    """The request took longer to arrive than its sender allowed, and was not run."""

    kind: int
    id: int


REQUEST_EXPIRED = declare(RequestExpired, 610)


class CompactRequest(NamedTuple):
    """Start compaction; returns `StatusResponse`. Send only to nodes whose status has `disk`."""

    kind: int
    id: int


COMPACT_REQUEST = declare(CompactRequest, 140, from_clients=True, permission=CLUSTER_ADMIN)


class StatusRequest(NamedTuple):
    """Request the node's status."""

    kind: int
    id: int


STATUS_REQUEST = declare(StatusRequest, 15, from_clients=True, permission=ANY_USER)


class ReplicaPut(NamedTuple):
    """Merge a record or patch into the replica, durably.

    `base` is the digest of the record it was built on, or empty. A replica that holds that record
    can skip the merge.
    """

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes


REPLICA_PUT = declare(ReplicaPut, 20, check=check_key, epoch_check=True)


class ReplicaGet(NamedTuple):
    """Request a replica's record.

    `known` is DIGEST_ONLY, None, or a digest; if that matches, the response is ReplicaSame.
    """

    kind: int
    id: int
    key: ItemKey
    known: bytes | None


REPLICA_GET = declare(
    ReplicaGet,
    21,
    check=check_key,
    from_clients=True,
    permission=READ_STORED_KEY,
    epoch_check=True,
    recovery=Recovery.REFUSE,
    takes_timeout=True,
)


class ReplicaScan(NamedTuple):
    """Request a page of a partition's records after a key (empty: from the start)."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey


REPLICA_SCAN = declare(ReplicaScan, 22, check=lambda raw: 0 <= raw[2] < 1 << 16)


class RefillScan(NamedTuple):
    """A ReplicaScan from another region that also asks for its local tables."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey


REFILL_SCAN = declare(RefillScan, 290, check=lambda raw: 0 <= raw[2] < 1 << 16)


class RegisterScan(NamedTuple):
    """Like ReplicaScan, for the registers of some strong tables only."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey
    tables: tuple[TableId, ...]


def _check_register_scan(raw: tuple[Any, ...]) -> bool:
    are_ids = all(type(id) is int and 0 < id <= TABLE_ID_MAX for id in raw[4])
    return 0 <= raw[2] < 1 << 16 and 0 < len(raw[4]) <= TABLES_MAX and are_ids


REGISTER_SCAN = declare(RegisterScan, 147, check=_check_register_scan)


PackedLeaves = tuple[tuple[int, bytes, bytes], ...]
"""By placement, the leaves of a partition's records and of its registers; empty if unknown."""


class DifferenceScan(NamedTuple):
    """Like ReplicaScan, for the rows under other Merkle leaves than these."""

    kind: int
    id: int
    partition: PartitionId
    after: ItemKey
    leaves: PackedLeaves


def _check_difference_scan(raw: tuple[Any, ...]) -> bool:
    are_trees = all(type(at) is tuple and [*map(type, at)] == [int, bytes, bytes] for at in raw[4])
    return 0 <= raw[2] < 1 << 16 and len(raw[4]) <= TABLES_MAX and are_trees


DIFFERENCE_SCAN = declare(DifferenceScan, 630, check=_check_difference_scan)


class HintPut(NamedTuple):
    """Like ReplicaPut, but store the record as a hint for `owner` (Dynamo paper, section 4.6)."""

    kind: int
    id: int
    key: ItemKey
    record: bytes
    base: bytes
    owner: NodeId


HINT_PUT = declare(HintPut, 60, check=check_hint_put, epoch_check=True)
HINT_HANDOVER = declare(HintPut, 661, check=check_hint_put, epoch_check=True)
"""A copy of a leaving member's hint. It is stored even beyond `hints_bytes_max`."""


class PutResponse(NamedTuple):
    """The write is durable at W replicas."""

    kind: int
    id: int
    context: bytes
    stamp: Stamp
    expires_ms: int = 0
    """When the written value expires, in ms since 1970; 0 if it never does."""


PUT_RESPONSE = declare(PutResponse, 30, absent=(NOT_REPORTED,))


class GetResponse(NamedTuple):
    """The live values (none: not found) and the context that covers them."""

    kind: int
    id: int
    payloads: tuple[bytes, ...]
    context: bytes
    stamp: Stamp
    expires_ms: int = 0
    """When the last value expires, in ms since 1970; 0 if it never does."""


GET_RESPONSE = declare(GetResponse, 31, check=check_get_response, absent=(NOT_REPORTED,))
PARTIAL_GET_RESPONSE = declare(GetResponse, 640, check=check_get_response)
"""From fewer owners than the read's quorum. It answers only a request that has a `pr`."""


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


FAILED = declare(Failed, 32, check=lambda raw: are_rows(raw[7], (str, str)))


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
    """The target ring of a change in progress, or empty."""


CLUSTER_RESPONSE = declare(ClusterResponse, 34)


class StatusResponse(NamedTuple):
    """The data shown by `dynamo status`."""

    kind: int
    id: int
    status: dict[str, Any]


STATUS_RESPONSE = declare(StatusResponse, 35)


class ReplicaStored(NamedTuple):
    """These writes, from one group commit, are durable exactly as sent.

    `whole` is False if the replica is rebuilding their partitions.
    """

    kind: int
    ids: tuple[int, ...]
    whole: bool


REPLICA_STORED = declare(ReplicaStored, 40, check=check_replica_stored)


class ReplicaMerged(NamedTuple):
    """The write is durable, merged with other versions into `record`."""

    kind: int
    id: int
    record: bytes


REPLICA_MERGED = declare(ReplicaMerged, 41)


class ReplicaSame(NamedTuple):
    """The replica's data matches the digest in the request."""

    kind: int
    id: int


REPLICA_SAME = declare(ReplicaSame, 42)


class ReplicaRecord(NamedTuple):
    """The replica's record, or None if it has none."""

    kind: int
    id: int
    record: bytes | None


REPLICA_RECORD = declare(ReplicaRecord, 43)


class ReplicaDigest(NamedTuple):
    """The digest of the replica's record, or None if it has none."""

    kind: int
    id: int
    digest: bytes | None


REPLICA_DIGEST = declare(ReplicaDigest, 46)


class ReplicaRefused(NamedTuple):
    """The replica does not count for this request; `dynamo.ports` lists common causes."""

    kind: int
    id: int
    cause: str


REPLICA_REFUSED = declare(ReplicaRefused, 44)


class ReplicaPage(NamedTuple):
    """Records in key order, with the partition's GC watermarks (`floors`).

    `last` marks the end of the partition. `whole` is False if the replica is rebuilding it.
    """

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    last: bool
    whole: bool
    floors: tuple[Floor, ...] = ()


REPLICA_PAGE = declare(ReplicaPage, 45, check=_check_page)
REPLICA_PARTIAL_PAGE = declare(ReplicaPage, 155, check=_check_page)
"""A page whose partition has corrupt records, which are omitted."""


def failed(request: int, failure: Failure) -> Failed:
    """Build the response that carries `failure`."""
    return Failed(FAILED, request, *failure)


def failure_of(message: Failed) -> Failure:
    """Invert `failed`. An unknown code, from a newer version, becomes NOT_SERVING."""
    try:
        code = Code(message.code)
    except ValueError:
        code = Code.NOT_SERVING
    return Failure(code, *message[3:])
