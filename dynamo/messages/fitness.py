"""The probe with which clients and coordinators find a slow node.

See design/requests.md#slow-nodes.
"""

from typing import NamedTuple

from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import declare


class FitnessProbe(NamedTuple):
    """Ask a node to do what a write needs: a sync and, for a client, a sync at one of its peers."""

    kind: int
    id: int


FITNESS_PROBE = declare(FitnessProbe, 340, from_clients=True, permission=ANY_USER)


class FitnessReport(NamedTuple):
    """Sent once that work is done, or cannot be done. Its latency is part of the result."""

    kind: int
    id: int
    epoch: int
    is_fit: bool


FITNESS_REPORT = declare(FitnessReport, 341)
