"""Relay a client's connection to a member that the client cannot reach itself.

    client ── Hello(relay_to=n3) ──▶ n1 ── Hello(role=client) ──▶ n3
           ◀──── RELAY_READY ──────     then messages pass unchanged in both directions

The target sees an ordinary client, with the credentials that the relay passes on.
Both links have the usual bounds, and each ends with the other.
The client names a member, never an address, so a relay leads nowhere outside the cluster.
"""

import asyncio
from functools import partial
from typing import Self

from dynamo.errors import DynamoError
from dynamo.model.types import NodeId
from dynamo.security.principals import Credentials
from dynamo.wire import Callbacks, Hello, Link, LinkLimits, LinkSet, Message
from dynamo.wire.frames import pack_message
from dynamo.wire.handshake import RELAY_READY
from dynamo_node.api.callers import read_link_credentials, speak_for
from dynamo_node.network.discovery import Discovery
from dynamo_node.network.send_budget import has_room
from dynamo_node.network.tls import credentials_of
from dynamo_node.runtime.node import Node


class Relays:
    """The connections that one node relays, at most `capacity` at a time."""

    def __init__(self, node: Node, discovery: Discovery, limits: LinkLimits, capacity: int) -> None:
        self._node, self._discovery = node, discovery
        self._limits, self._capacity = limits, capacity
        self._tasks: dict[Link, asyncio.Task[None]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Wait for the relays to end; close the clients' links first."""
        if self._tasks:
            await asyncio.wait(self._tasks.values())

    def wrap(self, inner: Callbacks) -> Callbacks:
        """Return callbacks that take over the connections that ask for a relay."""

        def hello(theirs: Hello | None) -> Hello:
            return inner.hello(theirs)._replace(relays=True)

        def on_open(link: Link, theirs: Hello) -> None:
            if theirs.role != "client" or not theirs.relay_to:
                inner.on_open(link, theirs)
            elif theirs.relay_to == self._node.me:  # a load balancer chose the target itself
                link.send((RELAY_READY,))
                inner.on_open(link, theirs)
            else:
                self._start(link, theirs)

        def on_lost(link: Link, reason: str | None) -> None:
            if link in self._tasks:
                self._tasks[link].cancel()
            inner.on_lost(link, reason)

        return inner._replace(hello=hello, on_open=on_open, on_lost=on_lost)

    def _start(self, client: Link, hello: Hello) -> None:
        me, target = self._node.me, NodeId(hello.relay_to)
        credentials, guard = read_link_credentials(client, hello), self._node.guard
        try:
            guard.authenticate(guard.open_session(credentials))
        except DynamoError as error:
            client.close(str(error))
            return
        if not self._node.is_linked(target):
            client.close(f"{me} has no link to {target}")
        elif len(self._tasks) >= self._capacity:
            client.close(f"{me} already relays {self._capacity} connections; try another node")
        else:
            task = asyncio.create_task(self._relay(client, hello.name, credentials, target))
            task.add_done_callback(lambda _: self._tasks.pop(client))
            self._tasks[client] = task

    async def _relay(
        self, client: Link, name: str, credentials: Credentials, target: NodeId
    ) -> None:
        """Pass messages on until cancelled by the end of the client's link."""
        config = self._node.config
        hello = Hello("client", name, config.fingerprint(), version_max=client.version)
        if client.their_hello is not None:
            hello = hello._replace(is_administrative=client.their_hello.is_administrative)
        hello = speak_for(hello, credentials, config.security)

        def on_open(upstream: Link, theirs: Hello) -> None:
            client.receive_with(partial(_forward, upstream))
            client.send((RELAY_READY,))

        def on_lost(upstream: Link, reason: str | None) -> None:
            if upstream.their_hello is not None:
                client.close(f"the relay to {target} ended: {reason or 'connection closed'}")

        callbacks = Callbacks(lambda _: hello, on_open, partial(self._respond, client), on_lost)
        try:
            async with LinkSet(callbacks, self._limits, credentials_of(self._node.tls)) as links:
                await self._discovery.dial(links, target, hello)
                await asyncio.Future()
        except ConnectionError as error:
            client.close(f"{self._node.me} cannot connect to {target}: {error}")

    def _respond(self, client: Link, upstream: Link, messages: list[Message]) -> None:
        """Pass responses on. The target cannot see that the client reads slowly."""
        for message in messages:
            data = pack_message(message)
            if has_room(client, len(data)):
                client.send_packed(data)
            else:
                self._node.send_to_client(client, message, len(data))


def _forward(destination: Link, source: Link, messages: list[Message]) -> None:
    for message in messages:
        destination.send(message)
