"""Short-lived client links from the console to the members, this node included.

The console has no authority of its own: each member checks the viewer's requests as it would check
any client's.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import count
from typing import Any, TypeAlias

from dynamo.errors import Code, Failure, ProtocolViolation, Unavailable
from dynamo.messages.kv import Failed, failure_of
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.messages.registry import parse
from dynamo.model.types import NodeId
from dynamo.wire import Callbacks, Hello, Link, LinkLimits, LinkSet, Message, reason_of
from dynamo.wire.frames import FRAME_BYTES_MAX
from dynamo_node.api.callers import speak_for
from dynamo_node.api.console.access import Viewer
from dynamo_node.api.node_api import ServedNode
from dynamo_node.network.tls import credentials_of

LINKS_MAX = 8
"""Raising it: pages of a large cluster load faster; lowering it: fewer descriptors are used."""
TIMEOUT_MS = 1500
"""For a connection, and for each response."""
REPORTS_TIMEOUT_MS = 2500
"""For all that a page asks one member, with the wait for a link. It leaves time to render."""
_LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "127.0.0.1"}


class MemberLink:
    """Matches one member's responses to requests."""

    def __init__(self) -> None:
        self._link: Link | None = None
        self._ids = count(1)
        self._pending: dict[int, asyncio.Future[Any]] = {}

    async def request(self, kind: int, *fields: object, timeout_ms: int = 0) -> Any:
        """Return the response. Raises Unavailable, or the error that the member returns."""
        if self._link is None or not self._link.is_open:
            raise _unavailable("the connection was closed")
        id, timeout_ms = next(self._ids), timeout_ms or TIMEOUT_MS
        self._pending[id] = asyncio.get_running_loop().create_future()
        try:
            self._link.send((kind, id, *fields))
            async with asyncio.timeout(timeout_ms / 1000):
                response = await self._pending[id]
        except TimeoutError:
            raise _unavailable(f"no response in {timeout_ms} ms") from None
        finally:
            del self._pending[id]
        if isinstance(response, Failed):
            response = failure_of(response)
        if isinstance(response, Failure):
            raise response.error()
        return response

    async def ask(self, kind: int, wanted: int, *fields: object, timeout_ms: int = 0) -> Any:
        """Like `request`, for a response that must be of the kind `wanted`."""
        response = await self.request(kind, *fields, timeout_ms=timeout_ms)
        if response.kind != wanted:
            raise _unavailable(f"unexpected {type(response).__name__}")
        return response

    def callbacks(self, hello: Hello) -> Callbacks:
        """Return the callbacks with which to dial."""
        return Callbacks(lambda _: hello, self._on_open, self._on_messages, self._on_lost)

    def close(self) -> None:
        """End the link, if it was opened."""
        if self._link is not None:
            self._link.close("done")

    def _on_open(self, link: Link, theirs: Hello) -> None:
        self._link = link

    def _on_messages(self, link: Link, messages: list[Message]) -> None:
        try:
            for raw in messages:
                message = parse(raw)
                self._resolve(getattr(message, "id", 0), message)
        except ProtocolViolation as violation:
            link.abort(str(violation))

    def _on_lost(self, link: Link, reason: str | None) -> None:
        for id in self._pending:
            self._resolve(id, Failure(Code.NOT_SERVING, reason or "the connection was closed"))

    def _resolve(self, id: int, response: object) -> None:
        if (future := self._pending.get(id)) is not None and not future.done():
            future.set_result(response)


Connect: TypeAlias = Callable[[NodeId], AbstractAsyncContextManager[MemberLink]]
"""`MemberDialer.connect` for one viewer."""


class MemberDialer:
    """Opens at most `capacity` links at a time, within the context of `links`."""

    def __init__(self, node: ServedNode, capacity: int) -> None:
        self._node = node
        self._slots = asyncio.Semaphore(capacity)
        frame_bytes = max(node.config.limits.frame_bytes_max, FRAME_BYTES_MAX)
        limits = LinkLimits(
            outgoing_bytes_max=frame_bytes,
            frame_bytes_max=frame_bytes,
            handshake_timeout_ms=TIMEOUT_MS,
        )
        self._hello = Hello(
            "client",
            f"the console of {node.status.me}",
            node.config.fingerprint(),
            is_administrative=True,
        )
        self.links = LinkSet(MemberLink().callbacks(self._hello), limits, credentials_of(node.tls))

    @asynccontextmanager
    async def connect(self, viewer: Viewer, member: NodeId) -> AsyncIterator[MemberLink]:
        """Connect to a member as the viewer. Raises Unavailable."""
        host, port = self._locate(member)
        hello = speak_for(self._hello, viewer.session.credentials, self._node.config.security)
        hello, connection = hello._replace(expects=member), MemberLink()
        async with self._slots:
            try:
                try:
                    link = await self.links.dial(host, port, hello, connection.callbacks(hello))
                except (OSError, ProtocolViolation) as error:
                    raise _unavailable(reason_of(error)) from None
                link.send((CLIENT_EPOCH, self._node.status.epoch))
                yield connection
            finally:
                connection.close()

    def _locate(self, member: NodeId) -> tuple[str, int]:
        status = self._node.status
        if member == status.me:  # its advertised address may not be routable from its own host
            me = self._node.config.node(member)
            return _LOOPBACK_OF_WILDCARD.get(me.listens_at, me.listens_at), me.ports()[0]
        addresses = status.addresses
        # Dialing a dead host would delay every page by the timeout.
        if member not in addresses or (status.me in addresses and not status.is_linked(member)):
            raise _unavailable(f"{status.me} has no link to it")
        return addresses[member]


def _unavailable(reason: str) -> Unavailable:
    error = Failure(Code.NOT_SERVING, reason).error()
    assert isinstance(error, Unavailable), "NOT_SERVING is a kind of Unavailable"
    return error
