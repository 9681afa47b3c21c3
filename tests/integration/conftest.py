"""Keeps the machine's load out of the product's timers."""

from collections.abc import Iterator

import pytest
from timing.generous_timeouts import TIMEOUT_MS, raise_default_timeouts

from dynamo_client._cluster import router, table_lookup
from dynamo_node.api import streams


@pytest.fixture(autouse=True)
def generous_timeouts(request: pytest.FixtureRequest) -> Iterator[None]:
    """The long tests include benchmarks and chaos runs, which need the shipped values."""
    with pytest.MonkeyPatch.context() as patch:
        if not request.node.get_closest_marker("long"):
            raise_default_timeouts(patch)
            patch.setattr(router, "REFRESH_TIMEOUT_MS", float(TIMEOUT_MS))
            patch.setattr(table_lookup, "LOOKUP_TIMEOUT_MS", TIMEOUT_MS)
            patch.setattr(streams, "IDLE_MS", TIMEOUT_MS)
        yield
