"""Find unreachable members again: ask the other nodes for new addresses, and redial the seeds.

Both run only while a member is unreachable, so a healthy cluster sees no extra traffic.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from dynamo.errors import ProtocolViolation
from dynamo.model.types import NodeId
from dynamo_client._cluster.connections import JITTER, RECONNECT_MS_MAX, ConnectionPool
from dynamo_client._cluster.seeds import Seed

REFRESH_S_MIN, REFRESH_S_MAX = 0.25, 5.0
"""The pause between requests for addresses doubles from the first to the second. Raising them: a
node that moved is found later; lowering them: more requests while a node is down."""

Refresh = Callable[[], asyncio.Task[None]]


async def rediscover(links: ConnectionPool, refresh: Refresh) -> None:
    """Run until cancelled. `refresh` fetches the cluster view from a linked node."""
    async with asyncio.TaskGroup() as group:
        group.create_task(_refresh_addresses(links, refresh))
        for seed in links.seeds:
            group.create_task(_redial_seed(links, seed, refresh))


async def _refresh_addresses(links: ConnectionPool, refresh: Refresh) -> None:
    pause_s = REFRESH_S_MIN
    while True:
        await links.wait_until(links.unreachable)
        missing = links.unreachable()
        await asyncio.sleep(JITTER.uniform(0.5, 1.0) * REFRESH_S_MIN)
        await asyncio.wait([refresh()])  # the task is shared: another waiter may cancel it
        has_changed = await _wait_for_change(links, missing, pause_s)
        pause_s = REFRESH_S_MIN if has_changed else min(2 * pause_s, REFRESH_S_MAX)


async def _wait_for_change(links: ConnectionPool, missing: set[NodeId], timeout_s: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await links.wait_until(lambda: links.unreachable() != missing)
    return links.unreachable() != missing


async def _redial_seed(links: ConnectionPool, seed: Seed, refresh: Refresh) -> None:
    while True:
        await links.wait_until(lambda: _may_help(links, seed))
        with suppress(OSError, ProtocolViolation):
            await links.connect_seed(seed)
            refresh()
        await asyncio.sleep(JITTER.uniform(0.5, 1.0) * RECONNECT_MS_MAX / 1000)


def _may_help(links: ConnectionPool, seed: Seed) -> bool:
    """Return whether the seed may lead to a node that the members' own addresses do not."""
    missing = links.unreachable()
    if not missing or any(peer.address == seed for peer in links.peers.values()):
        return False
    last_seen = links.seeds[seed]
    return last_seen is None or last_seen in missing or not links.has_link()
