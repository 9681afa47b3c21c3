"""Messages for taking and restoring snapshots (design/backups.md#snapshots).

BeginSnapshot ─────────────────────────▶ SnapshotBegun
SelectTables, ReadSnapshot ────────────▶ SnapshotPage
JoinSnapshot, FetchSnapshot ───────────▶ SnapshotPage
SurveySnapshot ────────────────────────▶ SnapshotSurvey
HashSnapshot ──────────────────────────▶ SnapshotHashes
BeginRestore, PutRestored ─────────────▶ Restored
OccupancyRequest ──────────────────────▶ OccupancyResponse
DigestsRequest ────────────────────────▶ DigestsResponse
"""

from struct import Struct
from typing import Any, NamedTuple

from dynamo.messages.permissions import ANY_USER, CLUSTER_ADMIN, READ_CLUSTER, unaudited
from dynamo.messages.registry import declare
from dynamo.messages.validation import (
    are_all,
    are_records,
    are_rows,
)
from dynamo.model.keys import HINT_PREFIX, ITEM_KEY_BYTES_MIN, REGISTERS
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX
from dynamo.model.types import Actor, ItemKey, NodeId, TableId

TRANSACTION_CATALOG, TRANSACTION_PREFIX = CATALOG, ITEMS_PREFIX
HOLD_MS = 5000.0
"""The longest time for which BeginSnapshot stops the writes of transactional tables.

See design/transactions.md#snapshots.
"""
MARKER_SUFFIX = b"\x00\x00"
"""After a partition and table id, it sorts before every item. A page of selected tables has such a
key, with an empty record, in place of each run of other records."""
TOKEN_BYTES, NONCE_BYTES = 16, 8
PARTITION_ROOT = Struct(">HQ")

TreeRoots = tuple[bytes, tuple[TableId, ...], bytes]
"""The key prefix and the tables of some Merkle trees, and a PARTITION_ROOT for each."""


def _check_survey(raw: tuple[Any, ...]) -> bool:
    return (
        are_rows(raw[2], (bytes, tuple, bytes))
        and all(
            are_all(ids, int) and not len(roots) % PARTITION_ROOT.size for _, ids, roots in raw[2]
        )
        and are_all(raw[3], bytes)
    )


def _check_hash(raw: tuple[Any, ...]) -> bool:
    prefix = raw[2]
    is_hints = prefix.startswith(HINT_PREFIX) and [*prefix[6:7]] == [len(prefix) - 7]
    return (
        (is_hints or prefix in (b"", REGISTERS[0]))
        and raw[4] <= REGISTERS[0]
        and are_all(raw[5], int)
    )


def _are_keys(keys: tuple[Any, ...]) -> bool:
    return {*map(type, keys)} <= {bytes} and (not keys or min(map(len, keys)) >= ITEM_KEY_BYTES_MIN)


def _check_begin_restore(raw: tuple[Any, ...]) -> bool:
    return 0 < len(raw[2]) <= 64 and are_all(raw[3], str)


class BeginSnapshot(NamedTuple):
    """Pin the node's current data for this client to read."""

    kind: int
    id: int


BEGIN_SNAPSHOT = declare(BeginSnapshot, 130, from_clients=True, permission=READ_CLUSTER)


class SnapshotBegun(NamedTuple):
    """The data is pinned at `epoch`.

    `lacking` counts the node's incomplete partitions; `hinted` lists the owners it has hints for.
    """

    kind: int
    id: int
    epoch: int
    actor: Actor
    lacking: int
    hinted: tuple[NodeId, ...]


SNAPSHOT_BEGUN = declare(SnapshotBegun, 132, check=lambda raw: are_all(raw[5], str))


class SelectTables(NamedTuple):
    """Leave all other tables out of the pinned data. An empty page follows."""

    kind: int
    id: int
    tables: tuple[TableId, ...]


SELECT_TABLES = declare(
    SelectTables,
    285,
    check=lambda raw: are_all(raw[2], int),
    from_clients=True,
    permission=unaudited(READ_CLUSTER),
)


class ReadSnapshot(NamedTuple):
    """Request the next records with after < key < until. An empty `until` ends the snapshot."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey


READ_SNAPSHOT = declare(ReadSnapshot, 131, from_clients=True, permission=unaudited(READ_CLUSTER))


class SnapshotPage(NamedTuple):
    """Records in key order. `damaged` counts the corrupt records skipped since the start."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    last: bool
    damaged: int


SNAPSHOT_PAGE = declare(SnapshotPage, 133, check=lambda raw: are_records(raw[2]))


class JoinSnapshot(NamedTuple):
    """Read a view from further connections. An empty page follows.

    The connection that pinned the view sets the token, and the others present it.
    """

    kind: int
    id: int
    token: bytes


JOIN_SNAPSHOT = declare(
    JoinSnapshot,
    510,
    check=lambda raw: len(raw[2]) == TOKEN_BYTES,
    from_clients=True,
    permission=unaudited(READ_CLUSTER),
)


class SurveySnapshot(NamedTuple):
    """Request the Merkle roots of the pinned data, and what they leave out.

    The node logs the backup's random `nonce`, so that a later backup can detect a revert.
    """

    kind: int
    id: int
    after: ItemKey
    nonce: bytes


SURVEY_SNAPSHOT = declare(
    SurveySnapshot,
    511,
    check=lambda raw: len(raw[3]) == NONCE_BYTES,
    from_clients=True,
    permission=unaudited(READ_CLUSTER),
)


class SnapshotSurvey(NamedTuple):
    """Only the first page has `trees`. `resume` is the next `after`, or empty at the end.

    `unhashed` has the key prefixes, up to the table id, of the rows outside those trees.
    `nonces` joins those of the latest backups; only the first page has them.
    """

    kind: int
    id: int
    trees: tuple[TreeRoots, ...]
    unhashed: tuple[bytes, ...]
    resume: ItemKey
    damaged: int
    nonces: bytes


SNAPSHOT_SURVEY = declare(SnapshotSurvey, 512, check=_check_survey)


class HashSnapshot(NamedTuple):
    """Request the Merkle hashes of some tables' items with after < key < until.

    `prefix` selects registers or hints. It is part of neither the bounds nor the returned keys.
    """

    kind: int
    id: int
    prefix: bytes
    after: ItemKey
    until: ItemKey
    tables: tuple[TableId, ...]


HASH_SNAPSHOT = declare(
    HashSnapshot, 513, check=_check_hash, from_clients=True, permission=unaudited(READ_CLUSTER)
)


class SnapshotHashes(NamedTuple):
    """Keys in order, with 8 bytes of `hashes` each. `resume` is the next `after`, or empty."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]
    hashes: bytes
    resume: ItemKey
    damaged: int


SNAPSHOT_HASHES = declare(
    SnapshotHashes, 514, check=lambda raw: _are_keys(raw[2]) and len(raw[3]) == 8 * len(raw[2])
)


class FetchSnapshot(NamedTuple):
    """Request a page with the first of these keys. An absent record is empty."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]


FETCH_SNAPSHOT = declare(
    FetchSnapshot,
    515,
    check=lambda raw: _are_keys(raw[2]),
    from_clients=True,
    permission=unaudited(READ_CLUSTER),
)


class BeginRestore(NamedTuple):
    """Prepare the node, which must not be among `writers`, for a restore.

    `snapshot` is the token of the cluster's unfinished restore. If there is none, it is the
    snapshot's checksum, and the node must hold no other data.
    """

    kind: int
    id: int
    snapshot: bytes
    writers: tuple[Actor, ...]


BEGIN_RESTORE = declare(
    BeginRestore,
    134,
    check=_check_begin_restore,
    from_clients=True,
    permission=CLUSTER_ADMIN,
    expires=True,
)


class PutRestored(NamedTuple):
    """Merge these records, which the node owns at `epoch`."""

    kind: int
    id: int
    epoch: int
    items: tuple[tuple[ItemKey, bytes], ...]


PUT_RESTORED = declare(
    PutRestored,
    135,
    check=lambda raw: are_records(raw[3]),
    from_clients=True,
    permission=unaudited(CLUSTER_ADMIN),
)


class Restored(NamedTuple):
    """The step is durable. `whole` is always False, and remains for the last release's clients."""

    kind: int
    id: int
    whole: bool


RESTORED = declare(Restored, 137)


class RestoreAccess(NamedTuple):
    """Let this connection use the tables that a restore has closed. No response."""

    kind: int
    token: str


RESTORE_ACCESS = declare(
    RestoreAccess, 193, check=lambda raw: len(raw[1]) <= 128, from_clients=True, permission=ANY_USER
)


class OccupancyRequest(NamedTuple):
    """Ask whether the node holds any data."""

    kind: int
    id: int


OCCUPANCY_REQUEST = declare(
    OccupancyRequest, 194, from_clients=True, permission=unaudited(CLUSTER_ADMIN)
)


class OccupancyResponse(NamedTuple):
    """`table` names one that has data on the node, or is empty."""

    kind: int
    id: int
    table: str


OCCUPANCY_RESPONSE = declare(OccupancyResponse, 195)


class DigestsRequest(NamedTuple):
    """Request the Merkle root of each owned partition."""

    kind: int
    id: int


DIGESTS_REQUEST = declare(
    DigestsRequest, 138, from_clients=True, permission=unaudited(READ_CLUSTER)
)


class DigestsResponse(NamedTuple):
    """(partition, N, Merkle root) entries. `growing` counts partitions omitted because their trees
    are still being built."""

    kind: int
    id: int
    digests: tuple[tuple[int, int, int], ...]
    growing: int


DIGESTS_RESPONSE = declare(
    DigestsResponse, 139, check=lambda raw: are_rows(raw[2], (int, int, int))
)
