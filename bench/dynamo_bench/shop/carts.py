"""Closed-loop gRPC load on the cart service.

With `add` and `get` each worker has its own carts; with `hot` all share one. Carts are replaced
after a fixed number of additions, to keep them realistic and within the size limit.
"""

import uuid
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any, Literal

import grpc
import grpc.aio
import typer

from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import LatencyStats, Operate, Progress, closed_loop
from dynamo_protos.shop import cart_pb2, cart_pb2_grpc, privacy_pb2

CartWorkload = Literal["add", "get", "hot"]

ADDITIONS, ADDITIONS_HOT = 10, 500
PRODUCTS = 20
TIMEOUT_S = 5.0
ERASURES_IN_FLIGHT = 32


class CallFailed(Exception):
    """A failed call; `kind` is its gRPC status name."""

    def __init__(self, error: grpc.aio.AioRpcError) -> None:
        super().__init__(error.details())
        self.kind = error.code().name


@asynccontextmanager
async def open_cart_load(address: str) -> AsyncIterator[CartLoad]:
    """Yield a load, and erase its carts afterwards, also when cancelled."""
    async with grpc.aio.insecure_channel(address) as channel:
        load = CartLoad(cart_pb2_grpc.CartServiceStub(channel))
        try:
            yield load
        finally:
            try:
                await load.erase()
            except CallFailed as error:  # it must not hide the result
                typer.echo(f"Could not erase the carts, which will expire: {error}", err=True)


class CartLoad:
    def __init__(self, carts: Any) -> None:
        self._carts = carts
        self._run = uuid.uuid4().hex
        self._used: set[str] = set()

    async def measure(
        self,
        workload: CartWorkload,
        *,
        concurrency: int,
        seconds: float,
        progress: Progress | None = None,
    ) -> LatencyStats:
        """Run a closed loop. Raises CallFailed if the carts for `get` cannot be filled."""
        names = [f"w{number}" for number in range(concurrency)]
        if workload == "add":
            workers = [self._adder(name, ADDITIONS) for name in names]
        elif workload == "get":
            workers = [await self._reader(name) for name in names]
        else:
            workers = [self._adder("hot", ADDITIONS_HOT)] * concurrency
        return await closed_loop(workers, seconds, progress)

    async def erase(self) -> None:
        """Erase every cart that this load has written to. Raises CallFailed."""

        def erase_one(cart_id: str) -> Awaitable[Any]:
            request = privacy_pb2.UserDataRequest(user_id=cart_id)
            return _await_call(self._carts.EraseUserData(request, timeout=TIMEOUT_S))

        await for_each(self._used, erase_one, in_flight=ERASURES_IN_FLIGHT)

    async def _reader(self, name: str) -> Operate:
        add = self._adder(name, ADDITIONS)
        for _ in range(ADDITIONS):
            await add()
        request = cart_pb2.GetCartRequest(cart_id=f"{self._run}-{name}-0")
        return lambda: _await_call(self._carts.GetCart(request, timeout=TIMEOUT_S))

    def _adder(self, name: str, additions: int) -> Operate:
        added = 0

        async def add() -> None:
            nonlocal added
            request = cart_pb2.AddItemRequest(
                cart_id=f"{self._run}-{name}-{added // additions}",
                product_id=f"product-{added % PRODUCTS}",
                quantity=1,
                request_id=str(uuid.uuid4()),
            )
            added += 1
            self._used.add(request.cart_id)
            await _await_call(self._carts.AddItem(request, timeout=TIMEOUT_S))

        return add


async def _await_call(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except grpc.aio.AioRpcError as error:
        raise CallFailed(error) from error
