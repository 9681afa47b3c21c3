"""Replay the inputs that once failed under `make fuzz`, and check that the targets still run."""

from pathlib import Path

import pytest
from fuzz_targets import CLIENT_HELLO, NODE_HELLO, TARGETS

from dynamo.messages.kv import STATUS_REQUEST
from dynamo.wire import FrameEncoder, encode_hello

FINDINGS = sorted(Path(__file__).with_name("findings").glob("*-*"))


@pytest.mark.parametrize("file", FINDINGS, ids=lambda file: file.name)
def test_a_finding_stays_fixed(file: Path) -> None:
    TARGETS[file.name.partition("-")[0]](file.read_bytes())


@pytest.mark.parametrize("target", TARGETS)
def test_a_target_accepts_valid_streams_in_small_reads(target: str) -> None:
    frame = b"".join(FrameEncoder().frames([(STATUS_REQUEST, 1)], False))
    for stream in (encode_hello(CLIENT_HELLO) + frame, encode_hello(NODE_HELLO), frame):
        TARGETS[target](b"\7" + stream)
