"""What a client says that takes a snapshot of a cluster, or restores one (decision 032).

BeginSnapshot ─▶ SnapshotBegun     from now on you tell what you hold at this moment
ReadSnapshot ──▶ SnapshotPage      page by page
BeginRestore ──▶ Restored          you are new: take records from me
PutRestored ───▶ Restored          these, durably
EndRestore ────▶ Restored          that was all
DigestsRequest ────▶ DigestsResponse        what do you hold of each partition?
"""

from typing import Any, NamedTuple

from dynamo.messages.registry import declare
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, NodeId


def _are_records(items: tuple[Any, ...]) -> bool:
    return all(
        type(item) is tuple
        and tuple(map(type, item)) == (bytes, bytes)
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        for item in items
    )


def _is_named(raw: tuple[Any, ...]) -> bool:
    return 0 < len(raw[2]) <= 64 and all(type(writer) is str for writer in raw[3])


def _are_digests(raw: tuple[Any, ...]) -> bool:
    return all(type(each) is tuple and tuple(map(type, each)) == (int,) * 3 for each in raw[2])


class BeginSnapshot(NamedTuple):
    """Keep all that you hold now as it is, for me to read."""

    kind: int
    id: int


BEGIN_SNAPSHOT = declare(BeginSnapshot, 130, from_clients=True)


class SnapshotBegun(NamedTuple):
    """It is kept, by the ring of that epoch. `lacking`: how many of the node's partitions do not
    count yet; `hinted`: for whom it keeps hints."""

    kind: int
    id: int
    epoch: int
    actor: Actor
    lacking: int
    hinted: tuple[NodeId, ...]


SNAPSHOT_BEGUN = declare(
    SnapshotBegun, 132, check=lambda raw: all((type(node) is str for node in raw[5]))
)


class ReadSnapshot(NamedTuple):
    """The next records with after < key < until. An empty `until`: I have read all."""

    kind: int
    id: int
    after: ItemKey
    until: ItemKey


READ_SNAPSHOT = declare(ReadSnapshot, 131, from_clients=True)


class SnapshotPage(NamedTuple):
    """Records in key order; `last`: there are no more. `damaged`: how many had to be left out since
    the beginning."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    last: bool
    damaged: int


SNAPSHOT_PAGE = declare(SnapshotPage, 133, check=lambda raw: _are_records(raw[2]))


class BeginRestore(NamedTuple):
    """Take the records of this snapshot, if you hold nothing else and are none of those who wrote
    them."""

    kind: int
    id: int
    snapshot: bytes
    writers: tuple[Actor, ...]


BEGIN_RESTORE = declare(BeginRestore, 134, check=_is_named, from_clients=True)


class PutRestored(NamedTuple):
    """Merge these records, of which you are an owner by the ring of that epoch."""

    kind: int
    id: int
    epoch: int
    items: tuple[tuple[ItemKey, bytes], ...]


PUT_RESTORED = declare(PutRestored, 135, check=lambda raw: _are_records(raw[3]), from_clients=True)


class EndRestore(NamedTuple):
    """Every owner has all of it."""

    kind: int
    id: int


END_RESTORE = declare(EndRestore, 136, from_clients=True)


class Restored(NamedTuple):
    """Done, durably. `whole`: that was all, every owner has all of it."""

    kind: int
    id: int
    whole: bool


RESTORED = declare(Restored, 137)


class DigestsRequest(NamedTuple):
    """What do you hold?"""

    kind: int
    id: int


DIGESTS_REQUEST = declare(DigestsRequest, 138, from_clients=True)


class DigestsResponse(NamedTuple):
    """(partition, N, the root of the hash tree over its items) of all that this node owns;
    `growing`: how many partitions are still to be looked through, and are left out."""

    kind: int
    id: int
    digests: tuple[tuple[int, int, int], ...]
    growing: int


DIGESTS_RESPONSE = declare(DigestsResponse, 139, check=_are_digests)
