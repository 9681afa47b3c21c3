"""Ask the members whether their disks have room for a change."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from functools import cache

from dynamo.errors import DynamoError
from dynamo.messages.kv import STATUS_REQUEST, STATUS_RESPONSE
from dynamo.model.load import WINDOW_S_MIN, MemberLoad
from dynamo.model.placements import Placement
from dynamo.model.types import NodeId
from dynamo.operations.load.members import fetch_load
from dynamo.ring.ring import Ring
from dynamo.ring.space import Disk, NodeSpace, TableMove, count_moves
from dynamo.toolkit.health.reports import Ask
from dynamo.util.quantities import format_bytes

RESPONSE_TIMEOUT_S = 1.5
"""Raising it: a hung node delays a command longer. Lowering it: slow nodes go unchecked."""
ITEM_OVERHEAD_BYTES = 100
"""Roughly what a stored item takes beyond its key and value."""


def list_moves(
    old: Ring, new: Ring, placements: Mapping[str, tuple[Placement, Placement]]
) -> dict[str, TableMove]:
    """Return each table's move, given its placements before and after."""
    count = cache(lambda n, n_after: count_moves(old, n, new, n_after))
    return {name: count(*sides) for name, sides in placements.items()}


async def fetch_disks(members: Mapping[NodeId, Ask]) -> dict[NodeId, Disk]:
    """Omits a member that does not respond or has no disk."""
    requests = [ask(STATUS_REQUEST, STATUS_RESPONSE) for ask in members.values()]
    responses = await asyncio.gather(*(_attempt(each, RESPONSE_TIMEOUT_S) for each in requests))
    return {
        member: Disk(disk["data_bytes"], disk["room_bytes"], disk.get("reserve_bytes", 0))
        for member, response in zip(members, responses, strict=True)
        if response is not None
        and response.status.get("node") == member
        and "room_bytes" in (disk := response.status.get("disk", {}))
    }


async def fetch_partition_bytes(members: list[Ask], wait_s: float) -> dict[str, float]:
    """Return the mean size of a partition for each table that is counted within `wait_s`."""
    requests = [fetch_load(ask, WINDOW_S_MIN, wait_s=wait_s) for ask in members]
    sizes, partitions = Counter[str](), Counter[str]()
    timeout_s = wait_s + RESPONSE_TIMEOUT_S
    for load in await asyncio.gather(*(_attempt(each, timeout_s) for each in requests)):
        if not isinstance(load, MemberLoad):
            continue
        for name, contents in load.contents.items():
            sizes[name] += contents.bytes + contents.items * ITEM_OVERHEAD_BYTES
            partitions[name] += contents.partitions
    return {name: sizes[name] / count for name, count in partitions.items() if count}


def describe_shortage(spaces: Mapping[NodeId, NodeSpace]) -> str:
    """Return why a change certainly does not fit, or an empty string."""
    short = [
        f"{node} must copy about {format_bytes(space.takes_bytes_least)}, but has room for "
        f"{format_bytes(space.copy_room_bytes)}"
        for node, space in spaces.items()
        if space.disk is not None and space.lacks_room(space.takes_bytes_least)
    ]
    remedy = "add disk space or a node, or delete data first"
    return f"the change does not fit: {'; '.join(short)}; {remedy}" if short else ""


async def _attempt[T](request: Awaitable[T], timeout_s: float) -> T | None:
    with suppress(DynamoError, TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await request
    return None
