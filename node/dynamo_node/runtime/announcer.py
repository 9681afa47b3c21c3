"""Tells the members about a node that waits to join (`reconfiguration.candidates`)."""

import asyncio
from contextlib import suppress

from dynamo.kernel.node_core import WAS_MEMBER
from dynamo.membership.reconfiguration.candidates import ANNOUNCE_MS, EXPIRY_MS
from dynamo.messages.admin.codec import encode_listed_node
from dynamo.messages.membership import ANNOUNCE_NODE, AdminResponse, AnnounceNode
from dynamo.util.addresses import format_address
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.join import ask, fetch_topology
from dynamo_node.runtime.node import Node

ROUND_TIMEOUT_S = (EXPIRY_MS - 2 * ANNOUNCE_MS) / 1000
"""A dead member must not delay the next round until the others forget this node."""


class Announcer:
    def __init__(self, node: Node, *, is_automatic: bool) -> None:
        self._node, self._is_automatic = node, is_automatic
        self._topology = node.core.topology
        """The newest one known. Nobody sends a non-member the later epochs."""

    async def run(self) -> None:
        """Repeat `announce` until cancelled."""
        while True:
            await asyncio.sleep(ANNOUNCE_MS / 1000)
            await self.announce()

    async def announce(self) -> None:
        """Reach each member once, unless this node is one, or has left and must stay out."""
        node = self._node
        if node.me in node.core.topology.members or (
            self._is_automatic and node.engine.get_meta(WAS_MEMBER)
        ):
            return
        self._topology = topology = max(self._topology, node.core.topology, key=lambda at: at.epoch)
        group_size = sum(each.name not in topology.members for each in node.config.nodes)
        settings = encode_listed_node(node.core.own_settings.configured)
        message = AnnounceNode(ANNOUNCE_NODE, 0, settings, self._is_automatic, group_size)
        addresses = {name: (host, port) for name, host, port in topology.addresses}
        addresses |= node.core.members()
        seeds = [format_address(*addresses[at]) for at in topology.members if at in addresses]
        await asyncio.gather(*(self._send(seed, message) for seed in seeds))

    async def _send(self, seed: str, message: AnnounceNode) -> None:
        config, tls = self._node.config, self._node.tls
        with suppress(CannotStart, TimeoutError, ValueError):  # the last for a malformed host name
            async with asyncio.timeout(ROUND_TIMEOUT_S):
                response = await ask(seed, config, message, AdminResponse, tls)
                if response.epoch > self._topology.epoch:
                    self._topology = await fetch_topology(seed, config, tls)
