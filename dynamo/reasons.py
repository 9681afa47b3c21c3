"""The details that a `Failure` carries in its message. No other module parses that text.

Released clients look for these phrases and released nodes send nothing else, so never reword them.
"""

import re
from enum import StrEnum


class Reason(StrEnum):
    """A cause that callers treat differently from others with the same code."""

    DISK_FULL = "disk full"
    STAMP_AHEAD = "ahead of this node's clock"
    STAMP_TOO_OLD = "unless an earlier attempt was applied, use a new operation id with stamp"
    OWNER_SILENT = "the owner did not answer"


def parse_reason(message: str) -> Reason | None:
    """Return the reason that a failure's message names, if any."""
    return next((reason for reason in Reason if reason in message), None)


def parse_required_stamp(message: str) -> int:
    """Return the number that follows STAMP_TOO_OLD, or 0."""
    match = re.search(Reason.STAMP_TOO_OLD + r" (\d{1,19})", message)
    return 0 if match is None else int(match[1])
