"""gRPC clients for other services: one channel per address, a deadline on every call.

Services never import each other; they share only the .proto files.
"""

import asyncio
import copy
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Self, cast

import grpc
import grpc.aio

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.failures import peer_error
from dynamo_shop.runtime.transport.balancing import Backends, Options, is_one_instance
from dynamo_shop.runtime.transport.channels import LocalChannel, RemoteChannel
from dynamo_shop.runtime.transport.local_calls import LocalHandlers
from dynamo_shop.runtime.transport.retries import draw_pauses_ms
from dynamo_shop.security.credentials import OPERATOR, Credentials, build_host_name
from dynamo_shop.util.deadline import Deadline

RETRYABLE_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED")
ATTEMPT_TIMEOUT_MS = 5_000
THIRD_PARTIES = ("provider",)
"""Peers that get no pings and no health checks, because their servers may forbid them."""


class Peers:
    """Maps service names to `HOST:PORT`; names not in `others` use `default`."""

    def __init__(
        self, default: str = "", others: Mapping[str, str] | None = None, caller: str = OPERATOR
    ) -> None:
        """In a secured shop, calls carry the certificate of `caller`."""
        self._caller, self._credentials = caller, Credentials.from_environment()
        self._default, self._others = default, dict(others or {})
        self._channels: dict[tuple[str, ...], Backends] = {}
        self._local: frozenset[str] | None = None
        """The services at the default address, if known."""
        self._handlers: LocalHandlers | None = None
        self._stubs: dict[tuple[str, object], Any] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels.values():
            await channel.close()

    def register_local(
        self, address: str, names: Iterable[str], handlers: LocalHandlers | None = None
    ) -> None:
        """Register the services of this process. Explicit addresses take precedence."""
        if not self._default:
            self._default, self._local, self._handlers = address, frozenset(names), handlers

    def as_caller(self, caller: str) -> Peers:
        """Return a view for one service of this process. Its channels close with these."""
        view = copy.copy(self)
        view._caller, view._stubs = caller, {}
        return view

    def missing(self, *names: str) -> list[str]:
        """Return the names that are neither local nor configured."""
        if self._local is None:
            return []
        return [name for name in names if name not in self._local and name not in self._others]

    def address(self, name: str) -> str:
        """Return a peer's address. The peer need not use gRPC (`smtp`)."""
        return self._others.get(name, self._default)

    def stub[Stub](self, name: str, kind: Callable[[grpc.aio.Channel], Stub]) -> Stub:
        """Return a stub on the shared channel to the service."""
        if self.missing(name):
            return cast(Stub, _MissingStub(name))
        if (name, kind) not in self._stubs:
            self._stubs[name, kind] = kind(cast(grpc.aio.Channel, self._open_channel(name)))
        return cast(Stub, self._stubs[name, kind])

    def _open_channel(self, name: str) -> LocalChannel | RemoteChannel:
        if self._handlers is not None and name not in self._others:
            return LocalChannel(self._handlers, self._caller)
        address = self.address(name)
        key = (address,) if self._credentials is None else (address, name, self._caller)
        if key not in self._channels:
            checks_health = name not in THIRD_PARTIES and not is_one_instance(address)
            self._channels[key] = Backends(partial(self._dial, name, address), checks_health)
        return RemoteChannel(name, self._channels[key])

    def _dial(self, name: str, address: str, options: Options) -> grpc.aio.Channel:
        if self._credentials is None:
            return grpc.aio.insecure_channel(address, options=options)
        credentials = self._credentials.build_channel_credentials(self._caller)
        host = ("grpc.ssl_target_name_override", build_host_name(name))
        return grpc.aio.secure_channel(address, credentials, options=[*options, host])


def missing_peers_error(names: Iterable[str]) -> PeerFailed:
    """Build the error for a call that needs unconfigured peers."""
    message = (
        f"neither served by this process nor named by --peer NAME=HOST:PORT: {', '.join(names)}"
    )
    return PeerFailed("UNAVAILABLE", "PEER_MISSING", message, unknown=False)


async def call_peer[Response](
    method: Callable[..., Awaitable[Response]], request: Any, timeout_ms: float
) -> Response:
    """Call another service; only remote reads are retried. Raises PeerFailed."""
    try:
        return await method(request, timeout=timeout_ms / 1000)
    except grpc.aio.AioRpcError as error:
        raise peer_error(error) from None


@contextmanager
def ignore_reasons(*reasons: str) -> Iterator[None]:
    """Suppress a peer's errors that have one of these reasons."""
    try:
        yield
    except PeerFailed as error:
        if error.reason not in reasons:
            raise


async def call_with_retries[Response](
    method: Callable[..., Awaitable[Response]], request: Any, deadline: Deadline
) -> Response:
    """Retry transient failures until the deadline. Raises PeerFailed or Indeterminate."""
    pauses_ms = draw_pauses_ms()
    while True:
        pause_ms = next(pauses_ms)
        try:
            return await call_peer(method, request, min(ATTEMPT_TIMEOUT_MS, deadline.left_ms()))
        except PeerFailed as error:
            if error.code not in RETRYABLE_CODES or deadline.is_over(pause_ms):
                raise
        await asyncio.sleep(pause_ms / 1000)


class _MissingStub:
    """Stub of an unconfigured service; every method raises PEER_MISSING."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, method: str) -> Callable[..., Awaitable[None]]:
        return self._refuse

    async def _refuse(self, request: object, timeout: float) -> None:
        raise missing_peers_error([self._name])
