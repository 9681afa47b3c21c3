"""Protocol versions. One number covers the wire messages and the disk formats of a release.

Gate a new message on the version negotiated for its link: `Link.version` in a client,
`CoordinatorState.versions.links` in the core. Gate a new disk format, and anything that every
member must understand, on the cluster's active version, `CoordinatorState.protocol`. See
design/membership.md#rolling-upgrades.
"""

from dataclasses import dataclass, field
from typing import Final

from dynamo.model.types import NodeId

PROTOCOL_MIN: Final = 9
"""The first release's version. Nodes always accept it from clients."""
PROTOCOL_10: Final = 10
PROTOCOL_11: Final = 11
PROTOCOL_12: Final = 12
PROTOCOL_13: Final = 13
PROTOCOL_14: Final = 14
PROTOCOL_15: Final = 15
PROTOCOL_16: Final = 16
PROTOCOL_MAX: Final = PROTOCOL_16
"""The newest version that this code supports."""


@dataclass(slots=True)
class ProtocolVersions:
    """The versions that one node may use; `dynamo.membership.upgrade` updates them."""

    active: int = PROTOCOL_MAX
    """Every member supports this version and cannot be rolled back below it. Never decreases."""
    links: dict[NodeId, int] = field(default_factory=dict)
    """The version negotiated with each connected peer."""
