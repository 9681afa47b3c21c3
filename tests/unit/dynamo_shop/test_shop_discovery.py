"""How a caller spreads and retries its calls over the instances of a service."""

import asyncio
from contextlib import asynccontextmanager
from itertools import pairwise

import grpc
import pytest
from virtual_loop import run_virtually

from dynamo_protos.shop import cart_pb2, cart_pb2_grpc
from dynamo_shop.domain.errors import CannotServe, PeerFailed
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.hosting.server import new_server
from dynamo_shop.runtime.peers import Peers, call_peer, call_with_retries
from dynamo_shop.runtime.transport.connection_age import VARIABLE
from dynamo_shop.runtime.transport.local_calls import build_rpc_error


class Backend(cart_pb2_grpc.CartServiceServicer):
    def __init__(self) -> None:
        self.server, self.callers = new_server(Calls()), []
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        cart_pb2_grpc.add_CartServiceServicer_to_server(self, self.server)

    async def GetCart(self, request, context):
        self.callers.append(context.peer())
        return cart_pb2.Cart()


@asynccontextmanager
async def calling(*backends: Backend):
    """Yield a call to a name that resolves to all backends."""
    for each in backends:
        await each.server.start()
    try:
        async with Peers(f"ipv4:{','.join(each.address for each in backends)}") as peers:
            carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
            async with asyncio.timeout(60):
                yield lambda: call_peer(carts.GetCart, cart_pb2.GetCartRequest(), 30_000)
    finally:
        for each in backends:
            await each.server.stop(None)


@pytest.mark.slow
async def test_dead_backend_is_avoided():
    living, dying = Backend(), Backend()
    async with calling(living, dying) as call:
        while not (living.callers and dying.callers):
            await call()
        await dying.server.stop(None)
        await asyncio.gather(call(), call(), return_exceptions=True)  # may race with the close
        living.callers.clear()
        await asyncio.gather(*(call() for _ in range(20)))
        assert len(living.callers) == 20


@pytest.mark.slow
async def test_old_connections_are_renewed_without_failing_a_call(monkeypatch):
    monkeypatch.setenv(VARIABLE, "1")
    backend = Backend()
    async with calling(backend) as call:
        while len(set(backend.callers)) < 2:
            await asyncio.gather(call(), call())


@pytest.mark.parametrize("age", ["0", "30s", "-1", "9999999"])
async def test_bad_connection_age_is_rejected(monkeypatch, age):
    monkeypatch.setenv(VARIABLE, age)
    with pytest.raises(CannotServe, match=VARIABLE):
        new_server(Calls())


def test_retries_back_off_with_jitter_within_the_deadline():
    attempts = []

    async def refuse(request, timeout):
        attempts.append((asyncio.get_running_loop().time(), timeout))
        raise build_rpc_error(grpc.StatusCode.UNAVAILABLE, "down")

    async def call():
        with pytest.raises(PeerFailed):
            await call_with_retries(refuse, None, Deadline(4000))

    run_virtually(call())
    pauses_s = [after[0] - before[0] for before, after in pairwise(attempts)]
    assert len(set(pauses_s)) == len(pauses_s) >= 6
    for pause_s, longest_s in zip(pauses_s, (0.1, 0.2, 0.4, 0.8, 0.8, 0.8), strict=False):
        assert 0.49 * longest_s < pause_s < 1.01 * longest_s
    for at_s, timeout_s in attempts:
        assert at_s + timeout_s == pytest.approx(attempts[0][0] + 4, abs=0.01)
