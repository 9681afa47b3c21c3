"""A gateway maintains the tables only until the nodes do."""

import asyncio
from types import SimpleNamespace

import pytest
from fakes.memory_registers import virtually
from timing.virtual_loop import passing

from dynamo_ddb.gateway import UPGRADE_CHECK_S, _maintain_until_upgraded


@pytest.mark.parametrize(("protocol", "expected"), [(10, ["started", "stopped"]), (11, [])])
@virtually
async def test_the_maintainer_stops_with_the_upgrade(protocol, expected):
    events, version = [], {"active": protocol}

    async def active_protocol():
        return version["active"]

    async def maintain():
        events.append("started")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("stopped")

    database = SimpleNamespace(
        active_protocol=active_protocol, transactions=SimpleNamespace(maintain=maintain)
    )
    job = asyncio.create_task(_maintain_until_upgraded(database))
    await passing(3.5 * UPGRADE_CHECK_S)
    assert events == expected[:1]
    version["active"] = 11
    await passing(UPGRADE_CHECK_S)
    assert events == expected
    job.cancel()
