"""Keeps the machine's load out of the product's timers. Tests of timeouts set their own."""

import random
from collections.abc import Iterator

import pytest
from timing.generous_timeouts import TIMEOUT_MS, raise_default_timeouts
from timing.steady_loop import SteadyLoop

from dynamo.membership.reconfiguration import manager
from dynamo.security import replication
from dynamo_client._cluster.connections import JITTER


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    return {"steady": SteadyLoop}


@pytest.fixture(scope="module", autouse=True)
def generous_timeouts() -> Iterator[None]:
    """Has module scope in order to cover the clusters that a module's tests share."""
    with pytest.MonkeyPatch.context() as patch:
        raise_default_timeouts(patch)
        yield


@pytest.fixture(scope="module")
def patient_nodes() -> Iterator[None]:
    """For nodes on the real clock: lets them wait longer for a table or policy change."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(manager, "PROPOSAL_MS", float(TIMEOUT_MS))
        patch.setattr(replication, "CONFIRM_MS", float(TIMEOUT_MS))
        yield


@pytest.fixture(autouse=True)
def seeded_jitter() -> None:
    """The pauses between retries decide how many of them fit before a deadline."""
    random.seed(1)
    JITTER.seed(1)
