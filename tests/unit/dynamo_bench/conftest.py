"""Fixtures for the benchmark tests."""

import socket
from collections.abc import Iterator
from itertools import count
from types import SimpleNamespace

import pytest

from dynamo_bench.harness import measure


@pytest.fixture
def closed_address() -> Iterator[str]:
    """A reserved loopback address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def counted_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A closed loop takes 0.1 ms per operation, so that a pause cannot use up its duration."""
    monkeypatch.setattr(measure, "time", SimpleNamespace(perf_counter=count(0, 0.0001).__next__))
