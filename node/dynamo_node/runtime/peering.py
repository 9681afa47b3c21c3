"""Keep one link to every other member. The node with the lower name dials, with backoff.

While disconnected, the node with the higher name sends reconnect probes: connections that both
sides close after the handshake. A probe makes the peer dial back without waiting for its backoff.
It stays open only if one side must learn a newer ring, such as after losing its disk
(`Handshake.judge`). Non-members are rejected and retry at the longest delay.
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

FORMER_MEMBER_GRACE_S = 2.0
"""How long a link to a former member stays open, so that it learns of its removal."""

_JITTER = Random()
"""Separate from the global generator, which an embedding application may have seeded."""

log = structlog.get_logger()

Dial = Callable[[NodeId, Hello], Awaitable[Link]]


async def keep_linked(node: Node, links: LinkSet, discovery: Discovery, timing: Timing) -> None:
    """Maintain links to the current members until cancelled."""
    loop = asyncio.get_running_loop()
    dial = partial(discovery.dial, links)
    dialing: dict[NodeId, asyncio.Task[None]] = {}
    disconnect_timer: asyncio.TimerHandle | None = None
    async with asyncio.TaskGroup() as group:
        while True:
            discovery.forget_former_members()
            peers = node.core.members().keys() - {node.me}
            for peer in dialing.keys() - peers:
                dialing.pop(peer).cancel()
            for peer in sorted(peers - dialing.keys()):
                maintain = _dial_forever if node.me < peer else _probe_forever
                coroutine = maintain(node, dial, peer, timing)
                dialing[peer] = group.create_task(coroutine, name=f"dial {peer}")
            node.members_changed.clear()
            await node.members_changed.wait()
            if disconnect_timer is not None:
                disconnect_timer.cancel()
            disconnect_timer = loop.call_later(
                FORMER_MEMBER_GRACE_S, node.disconnect_former_members
            )


async def _dial_forever(node: Node, dial: Dial, peer: NodeId, timing: Timing) -> None:
    min_ms, max_ms = timing.reconnect_delay_ms_min, timing.reconnect_delay_ms_max
    delay_ms, last_reason = float(min_ms), ""
    while True:
        probe_received = node.probe_received
        if node.is_linked(peer):
            await node.link_lost.wait()
            probe_received = node.probe_received
        elif reason := await _try_dial(node, dial, peer):
            if reason != last_reason:
                last_reason = reason
                log.info("peer not reachable", peer=peer, reason=last_reason)
            delay_ms = min(delay_ms * 2, max_ms)
        else:
            is_member = node.me in node.core.topology.members
            delay_ms, last_reason = float(min_ms if is_member else max_ms), ""
        with suppress(TimeoutError):
            async with asyncio.timeout(_JITTER.uniform(0.5, 1.0) * delay_ms / 1000):
                await probe_received.wait()
                delay_ms = float(min_ms)


async def _probe_forever(node: Node, dial: Dial, peer: NodeId, timing: Timing) -> None:
    while True:
        if node.is_linked(peer):
            await node.link_lost.wait()
        else:
            await _try_dial(node, dial, peer)
        await asyncio.sleep(_JITTER.uniform(0.5, 1.0) * timing.reconnect_delay_ms_max / 1000)


async def _try_dial(node: Node, dial: Dial, peer: NodeId) -> str:
    """Dial once. Return the reason for failure, or an empty string."""
    try:
        await dial(peer, node.hello_to(peer))
    except ConnectionError as error:
        node.record_unreachable(peer, str(error))
        return str(error)
    return ""
