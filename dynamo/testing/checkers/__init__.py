"""Client histories and the checks of the store's guarantees."""

from dynamo.testing.checkers.guarantees import (
    HISTORY_BYTES_MAX,
    OPERATION_BYTES,
    are_equivalent,
    check_context,
    check_durable,
    check_exact,
    check_fenced,
    check_final,
    check_gone,
    check_read,
    check_record,
    found_writes,
)
from dynamo.testing.checkers.history import KeyHistory, Read
from dynamo.testing.cluster.store import Violation

__all__ = [
    "HISTORY_BYTES_MAX",
    "OPERATION_BYTES",
    "KeyHistory",
    "Read",
    "Violation",
    "are_equivalent",
    "check_context",
    "check_durable",
    "check_exact",
    "check_fenced",
    "check_final",
    "check_gone",
    "check_read",
    "check_record",
    "found_writes",
]
