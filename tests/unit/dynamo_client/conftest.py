"""Keeps the machine's load out of the client's timers. Tests of timeouts set their own."""

import pytest
from steady_loop import SteadyLoop

import dynamo_client
from dynamo_client import sync
from dynamo_client.cli import app

TIMEOUTS = {"timeout_ms": 20_000, "connect_timeout_ms": 20_000}


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    return {"steady": SteadyLoop}


@pytest.fixture(autouse=True)
def generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    defaults = {"default_map": {"timeout_ms": TIMEOUTS["timeout_ms"]}}
    monkeypatch.setattr(app.info, "context_settings", defaults)
    for connect in (dynamo_client.connect, sync.connect):
        assert connect.__kwdefaults__ is not None, "it has options"
        for name, value in TIMEOUTS.items():
            assert name in connect.__kwdefaults__
            monkeypatch.setitem(connect.__kwdefaults__, name, value)
