"""Failures and per-replica causes that several coordinators report."""

from collections.abc import Iterable
from typing import Final

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import UNREACHABLE as UNREACHABLE
from dynamo.errors import Code, Failure
from dynamo.ports import BEHIND, UNKNOWN_TABLE
from dynamo.reasons import Reason

TIMED_OUT: Final = "no answer in time"
UNEXPECTED_SAME: Final = "reported a match although no digest was sent"
EPOCH_MISMATCH: Final = (BEHIND, UNKNOWN_TABLE)
"""Causes with which a healthy replica rejects requests while a new epoch propagates."""

NO_OWNER: Final = "no owner of the key is reachable"
OWNER_SILENT: Final = Reason.OWNER_SILENT.value
RING_CHANGED: Final = Failure(Code.WRONG_RING, "the ring has changed; refresh it and retry")
ARRIVED_LATE: Final = Failure(
    Code.DEADLINE_EXCEEDED, "the request arrived after its deadline; retry with a longer timeout"
)


def quorum_error_code(causes: Iterable[tuple[str, str]]) -> Code:
    """Classify a missed quorum. If a replica is at another epoch, the client should retry."""
    epochs_differ = any(cause in EPOCH_MISMATCH for _, cause in causes)
    return Code.WRONG_RING if epochs_differ else Code.QUORUM_NOT_REACHED


def read_failure(read: QuorumRead, code: Code, message: str) -> Failure:
    """Describe a failed read, listing its pending replicas as timed out."""
    causes = (*read.causes, *[(node, TIMED_OUT) for node in read.pending])
    return Failure(code, message, read.needed, len(read.answers), len(read.asked), causes)
