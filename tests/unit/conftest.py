"""Keeps the machine's load out of the product's timers. Tests of timeouts set their own."""

from collections.abc import Iterator

import pytest
from generous_timeouts import raise_default_timeouts
from steady_loop import SteadyLoop


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    return {"steady": SteadyLoop}


@pytest.fixture(scope="module", autouse=True)
def generous_timeouts() -> Iterator[None]:
    """Has module scope in order to cover the clusters that a module's tests share."""
    with pytest.MonkeyPatch.context() as patch:
        raise_default_timeouts(patch)
        yield
