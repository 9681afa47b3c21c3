"""The released commits, and the command that runs a checkout of one."""

from pathlib import Path

from dynamo.protocol import (
    PROTOCOL_10,
    PROTOCOL_11,
    PROTOCOL_12,
    PROTOCOL_13,
    PROTOCOL_14,
    PROTOCOL_15,
    PROTOCOL_16,
    PROTOCOL_17,
    PROTOCOL_18,
    PROTOCOL_MIN,
)
from dynamo_bench.harness.releases import build_python_command

FIRST_RELEASE = "3d7d69b"
RELEASES = {
    FIRST_RELEASE: PROTOCOL_MIN,
    "1f54060": PROTOCOL_10,
    "6a54a96": PROTOCOL_11,
    "09652ea": PROTOCOL_12,
    "40745a7": PROTOCOL_13,
    "6d57f05": PROTOCOL_14,
    "9956933": PROTOCOL_15,
    "c4620ee": PROTOCOL_16,
    "b7f8a6c": PROTOCOL_17,
    "06d3289": PROTOCOL_18,
}
"""The protocol by commit."""
ROOT = Path(__file__).parents[3]


def python_for(checkout):
    """Return the command that runs Python on a checkout's sources."""
    return build_python_command(checkout, ROOT / "tests" / "support")
