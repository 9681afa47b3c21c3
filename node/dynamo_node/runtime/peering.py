"""Keeps one link to every other member: the lower name dials, with jittered backoff.

a start ─▶ dial the higher names
        └▶ knock at the lower ones, now and then: who was about to wait for long dials back at once,
           and who does not know this node, because it lost its disk, hears from it of the ring
an epoch with other members ─▶ dial who is new, no more who has left
                            └▶ after a while part with who has left: it must hear of it first

A link that the higher name dials is a knock: both sides close it, unless one has to hear of the
ring there (`Node.opened`). Who is no member is turned away, and rests before it dials again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random

import structlog

from dynamo.limits import Timing
from dynamo.model.types import NodeId
from dynamo.wire import Hello, Link, LinkSet
from dynamo_node.network.discovery import Discovery
from dynamo_node.runtime.node import Node

PART_AFTER_S = 2.0
"""How long a link to a former member is kept, so that it hears that it has left."""

_JITTER = Random()
"""Not `random` itself, which an application that runs nodes in its process may have seeded."""

log = structlog.get_logger()

Dial = Callable[[NodeId, Hello], Awaitable[Link]]


async def keep_linked(node: Node, links: LinkSet, discovery: Discovery, timing: Timing) -> None:
    """Dial every peer that this node is to dial, until cancelled."""
    loop = asyncio.get_running_loop()
    dial = partial(discovery.dial, links)
    dialing: dict[NodeId, asyncio.Task[None]] = {}
    parting: asyncio.TimerHandle | None = None
    async with asyncio.TaskGroup() as group:
        while True:
            discovery.forget_former_members()
            wanted = node.core.members().keys() - {node.me}
            for key in dialing.keys() - wanted:
                dialing.pop(key).cancel()
            for peer in sorted(wanted - dialing.keys()):
                keep = _keep_one if node.me < peer else _keep_knocking
                keeping = keep(node, dial, peer, timing)
                dialing[peer] = group.create_task(keeping, name=f"dial {peer}")
            node.members_changed.clear()
            await node.members_changed.wait()
            if parting is not None:
                parting.cancel()
            parting = loop.call_later(PART_AFTER_S, node.part_with_strangers)


async def _keep_one(node: Node, dial: Dial, peer: NodeId, timing: Timing) -> None:
    least, most = timing.reconnect_delay_ms_min, timing.reconnect_delay_ms_max
    delay_ms, told = float(least), ""
    while True:
        knocked = node.knocked
        if node.is_linked(peer):
            await node.link_lost.wait()
            knocked = node.knocked
        elif reason := await _try(node, dial, peer):
            if reason != told:
                told = reason
                log.info("peer not reachable", peer=peer, reason=told)
            delay_ms = min(delay_ms * 2, most)
        else:
            is_member = node.me in node.core.topology.members
            delay_ms, told = float(least if is_member else most), ""
        with suppress(TimeoutError):
            async with asyncio.timeout(_JITTER.uniform(0.5, 1.0) * delay_ms / 1000):
                await knocked.wait()
                delay_ms = float(least)


async def _keep_knocking(node: Node, dial: Dial, peer: NodeId, timing: Timing) -> None:
    """At a lower name, as long as there is no link to it."""
    while True:
        if node.is_linked(peer):
            await node.link_lost.wait()
        else:
            await _try(node, dial, peer)
        await asyncio.sleep(_JITTER.uniform(0.5, 1.0) * timing.reconnect_delay_ms_max / 1000)


async def _try(node: Node, dial: Dial, peer: NodeId) -> str:
    """One attempt; why it came to nothing, empty if the peer is there."""
    try:
        await dial(peer, node.hello_to(peer))
    except ConnectionError as error:
        node.absent.add(peer)
        return str(error)
    return ""
