"""The nodes that one node has seen leave. A topology lists only the present members.

`member commit --remove` accepts these names, so that a command can be repeated.
"""

import msgspec

from dynamo.errors import CorruptData
from dynamo.membership.topology import Topology
from dynamo.model.workers import node_of
from dynamo.ports import RecordStore

META_NAME = "former members"
FORMER_MEMBERS_MAX = 1024
"""Names that are kept; the oldest is forgotten first."""


def record_departures(store: RecordStore, before: Topology, after: Topology) -> None:
    """Store the names of the nodes that are members only in `before`."""
    if left := sorted({*map(node_of, before.members)}.difference(map(node_of, after.members))):
        names = [name for name in load_former_members(store) if name not in left] + left
        store.put_meta(META_NAME, msgspec.msgpack.encode(names[-FORMER_MEMBERS_MAX:]))


def load_former_members(store: RecordStore) -> list[str]:
    """Return the names, oldest first. A node may have joined again since."""
    try:
        data = store.get_meta(META_NAME)
        return msgspec.msgpack.decode(data, type=list[str]) if data else []
    except CorruptData, msgspec.DecodeError:
        return []  # The other members have them too.
