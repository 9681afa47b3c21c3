"""The probe with which a client chooses its region. Only clusters with regions receive it."""

from typing import NamedTuple

from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import declare


class RegionProbe(NamedTuple):
    """Ask a node whether its region can serve requests."""

    kind: int
    id: int


REGION_PROBE = declare(RegionProbe, 270, from_clients=True, permission=ANY_USER)


class RegionHealth(NamedTuple):
    """The state of a node's region, as that node knows it."""

    kind: int
    id: int
    epoch: int
    has_quorum: bool
    """Whether the node serves, and reaches a majority of its region's members."""
    watermarks: tuple[int, ...]
    """By slot, the wall time in ms before which that region's writes have arrived; 0: unknown."""


REGION_HEALTH = declare(
    RegionHealth, 271, check=lambda raw: all(type(each) is int for each in raw[4])
)
