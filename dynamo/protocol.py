"""Protocol versions. One number covers the wire messages and the disk formats of a release.

Gate a new message on the version negotiated for its link: `Link.version` in a client,
`CoordinatorState.versions.links` in the core. Gate a new disk format, and anything that every
member must understand, on the cluster's active version, `CoordinatorState.protocol`. See
design/membership.md#rolling-upgrades.

A release raises the floor, and the gates at or below it are then deleted.
"""

from dataclasses import dataclass, field
from typing import Final

from dynamo.model.types import NodeId

PROTOCOL_MIN: Final = 18
"""The floor: the last release's version. Older nodes and clients are refused, and an older store
is raised to it before its node serves (`dynamo_node.runtime.older_store`)."""
OLDEST_RELEASE: Final = "0.10.0"
"""The release that added PROTOCOL_MIN, for messages."""
PROTOCOL_MAX: Final = 19
"""The newest version that this code supports."""

# Versions below the floor matter only to the reader of an older store.
UNRECORDED_PROTOCOL: Final = 9
"""The version of a store that has recorded none, as those of the first release."""
FIXED_FINGERPRINT_PROTOCOL: Final = 13
"""A store below this version has the fingerprint of the `limits` in cluster.yml."""

# The version that added each feature. Compare a version with these names, never with a number.
# Each comment says whose version decides: the link's, the cluster's, or both.
V_REQUEST_CHECKS: Final = 19  # cluster: the id of an idempotency key also identifies its request
V_BOOKMARKS: Final = 19  # cluster: a transactional page may end where no item is
V_HINT_BATCHES: Final = 19  # link: hints are delivered in batches, and offered by digest
V_FORMER_TTLS: Final = 19  # cluster: a table remembers its earlier TTLs
V_REJOIN_KEYS: Final = 19  # cluster: a member that cannot resume a stream reports its newest items
V_FORMER_LOGS: Final = 19  # cluster: the ring's history lists the members' logs that are gone
V_EXPOSED_CURSORS: Final = 19  # cluster: a cursor records that it relies on a repair


@dataclass(slots=True)
class ProtocolVersions:
    """The versions that one node may use; `dynamo.membership.upgrade` updates them."""

    active: int = PROTOCOL_MAX
    """Every member supports this version and cannot be rolled back below it. Never decreases."""
    links: dict[NodeId, int] = field(default_factory=dict)
    """The version negotiated with each connected peer."""
