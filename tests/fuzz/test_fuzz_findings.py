"""Replay the inputs that once failed under `make fuzz`, and check that the targets still run."""

from pathlib import Path

import pytest
from fuzz_targets import CLIENT_HELLO, NODE_HELLO, TARGETS

from dynamo.messages.kv import STATUS_REQUEST
from dynamo.wire import FrameEncoder, encode_hello

FINDINGS = Path(__file__).with_name("findings")


@pytest.mark.parametrize("target", TARGETS)
def test_a_target_accepts_valid_streams_and_past_findings(target: str) -> None:
    frame = b"".join(FrameEncoder().frames([(STATUS_REQUEST, 1)], False))
    for stream in (encode_hello(CLIENT_HELLO) + frame, encode_hello(NODE_HELLO), frame):
        TARGETS[target](b"\7" + stream)
    for file in sorted(FINDINGS.glob(f"{target}-*")):
        print(file)  # shown if it fails
        TARGETS[target](file.read_bytes())
