"""Keeps the machine's load out of the product's timers. Tests of timeouts set their own."""

import random
from collections.abc import Iterator

import pytest
from generous_timeouts import raise_default_timeouts
from steady_loop import SteadyLoop

from dynamo_client._cluster.connections import JITTER


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    return {"steady": SteadyLoop}


@pytest.fixture(scope="module", autouse=True)
def generous_timeouts() -> Iterator[None]:
    """Has module scope in order to cover the clusters that a module's tests share."""
    with pytest.MonkeyPatch.context() as patch:
        raise_default_timeouts(patch)
        yield


@pytest.fixture(autouse=True)
def seeded_jitter() -> None:
    """The pauses between retries decide how many of them fit before a deadline."""
    random.seed(1)
    JITTER.seed(1)
