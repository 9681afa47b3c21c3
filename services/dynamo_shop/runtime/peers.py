"""The other services, by name: one connection to each address, a deadline for every call.

    host.peers.stub("inventory", InventoryServiceStub)      asked(stub.Reserve, request, timeout_ms)

No service imports another one: what they know of each other are the .proto files.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from types import TracebackType
from typing import Any, Self, TypeVar, cast

import grpc
import grpc.aio

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import peer_error

Stub = TypeVar("Stub")
Answer = TypeVar("Answer")

PASSING = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED")
"""With these the same request may go well a moment later."""
CALL_MS, AGAIN_MS = 5_000, 100
"""Of one attempt, and between two."""

_ARGUMENTS = [("grpc.enable_retries", 0), ("grpc.max_reconnect_backoff_ms", 1_000)]
"""Who calls repeats, with the same request id; gRPC must not do so by itself. And who was away for
long is found a second after it is back; by itself gRPC looks every two minutes then."""


class Peers:
    """Where the others are: `HOST:PORT` by name, and where all are that have no name here."""

    def __init__(self, default: str = "", others: Mapping[str, str] | None = None) -> None:
        self._default, self._others = default, dict(others or {})
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._here: frozenset[str] | None = None
        """The services at the default address, where that is known."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        for channel in self._channels.values():
            await channel.close()

    def found_at(self, address: str, names: Iterable[str]) -> None:
        """From now on these services are here, unless they have an address of their own."""
        if not self._default:
            self._default, self._here = address, frozenset(names)

    def missing(self, *names: str) -> list[str]:
        """Those of these that are neither in this process nor said to be elsewhere."""
        if self._here is None:
            return []
        return [name for name in names if name not in self._here and name not in self._others]

    def address(self, name: str) -> str:
        """Where a service is; also one that does not speak gRPC, such as `smtp`."""
        return self._others.get(name, self._default)

    def stub(self, name: str, kind: Callable[[grpc.aio.Channel], Stub]) -> Stub:
        """A stub for a service, over the one connection to where it is."""
        if self.missing(name):
            return cast(Stub, _Nowhere(name))
        address = self.address(name)
        if address not in self._channels:
            self._channels[address] = grpc.aio.insecure_channel(address, options=_ARGUMENTS)
        return kind(self._channels[address])


def nowhere(names: Iterable[str]) -> PeerFailed:
    """What a call is told that needs peers which are missing."""
    told = f"neither served by this process nor named by --peer NAME=HOST:PORT: {', '.join(names)}"
    return PeerFailed("UNAVAILABLE", "PEER_MISSING", told, unknown=False)


async def asked(
    method: Callable[..., Awaitable[Answer]], request: Any, timeout_ms: float
) -> Answer:
    """The answer of another service. Raises PeerFailed."""
    try:
        return await method(request, timeout=timeout_ms / 1000)
    except grpc.aio.AioRpcError as error:
        raise peer_error(error) from None


async def patiently(
    method: Callable[..., Awaitable[Answer]], request: Any, until: Deadline
) -> Answer:
    """The same, asked again while something passing is in the way. Raises PeerFailed, Unsettled."""
    while True:
        try:
            return await asked(method, request, min(CALL_MS, until.left_ms()))
        except PeerFailed as error:
            if error.code not in PASSING or until.is_over(AGAIN_MS):
                raise
        await asyncio.sleep(AGAIN_MS / 1000)


class _Nowhere:
    """The stub of a missing service: every method says so."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, method: str) -> Callable[..., Awaitable[None]]:
        return self._refuse

    async def _refuse(self, request: object, timeout: float) -> None:
        raise nowhere([self._name])
