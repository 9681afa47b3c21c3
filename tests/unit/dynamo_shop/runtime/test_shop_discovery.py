"""How a caller spreads and retries its calls over the instances of a service."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress
from itertools import pairwise

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from shop.gateway import Web
from shop.server import running_shop
from timing.virtual_loop import run_virtually

from dynamo.wire.rpc.health import HealthServicer
from dynamo_protos.shop import cart_pb2, cart_pb2_grpc
from dynamo_shop.domain.errors import CannotServe, PeerFailed
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import new_server
from dynamo_shop.runtime.peers import Peers, call_peer, call_with_retries
from dynamo_shop.runtime.transport import balancing
from dynamo_shop.runtime.transport.connection_age import VARIABLE
from dynamo_shop.runtime.transport.local_calls import build_rpc_error
from dynamo_shop.util.deadline import Deadline


class Backend(cart_pb2_grpc.CartServiceServicer):
    def __init__(self) -> None:
        self.server, self.callers = new_server(Calls()), []
        self.address = f"127.0.0.1:{self.server.bind('127.0.0.1', 0)}"
        cart_pb2_grpc.add_CartServiceServicer_to_server(self, self.server)
        self.health = HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self.health, self.server)

    async def set_serving(self, serving: bool) -> None:
        status = health_pb2.HealthCheckResponse
        await self.health.set("", status.SERVING if serving else status.NOT_SERVING)

    async def GetCart(self, request, context):
        self.callers.append(context.connection.address)
        return cart_pb2.Cart()


@asynccontextmanager
async def calling(*backends: Backend):
    """Yield a call to a name that resolves to all backends."""
    for each in backends:
        each.server.serve()
    try:
        async with Peers(f"ipv4:{','.join(each.address for each in backends)}") as peers:
            carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
            async with asyncio.timeout(60):
                yield lambda: call_peer(carts.GetCart, cart_pb2.GetCartRequest(), 30_000)
    finally:
        for each in backends:
            await each.server.stop(0)


@pytest.mark.slow
async def test_dead_backend_is_avoided():
    living, dying = Backend(), Backend()
    async with calling(living, dying) as call:
        while not (living.callers and dying.callers):
            await call()
        await dying.server.stop(0)
        living.callers.clear()
        await asyncio.gather(*(call() for _ in range(20)))
        assert len(living.callers) == 20


async def call_until_only(call, backends, *expected):
    """Return once exactly the expected backends serve a run of calls."""
    while True:
        for each in backends:
            each.callers.clear()
        for _ in range(20):
            await call()
        if tuple(each for each in backends if each.callers) == expected:
            return


@pytest.mark.slow
async def test_backend_that_is_not_serving_is_avoided_unless_all_are():
    both = first, second = Backend(), Backend()
    async with calling(*both) as call:
        await call_until_only(call, both, first, second)
        await first.set_serving(False)
        await call_until_only(call, both, second)
        await second.set_serving(False)
        await call_until_only(call, both, first, second)
        await first.set_serving(True)
        await call_until_only(call, both, first)
        await second.set_serving(True)
        await call_until_only(call, both, first, second)


async def test_watcher_gets_updates_after_another_has_left():
    backend, request = Backend(), health_pb2.HealthCheckRequest()
    async with calling(backend), grpc.aio.insecure_channel(backend.address) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        staying, leaving = stub.Watch(request), stub.Watch(request)
        await asyncio.gather(staying.read(), leaving.read())
        leaving.cancel()
        for serving in (False, True, False):
            await stub.Check(request)
            await backend.set_serving(serving)
            update = await staying.read()
            assert (update.status == update.SERVING) is serving


@pytest.mark.long
async def test_silent_backend_is_avoided_without_failing_a_read(monkeypatch):
    monkeypatch.setattr(balancing, "PING_MS", 1000)
    both = living, silent = Backend(), Backend()
    port, is_cut = silent.address.rpartition(":")[2], False

    async def forward(reader, writer):
        with suppress(OSError), closing(writer):
            while data := await reader.read(65536):
                writer.write(b"" if is_cut else data)

    async def relay(reader, writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    with closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as proxy:
        silent.address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        async with calling(*both) as call:
            await call_until_only(call, both, living, silent)
            is_cut = True
            await call_until_only(call, both, living)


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


@pytest.mark.slow
async def test_gateway_retries_a_read_on_another_instance(monkeypatch):
    # This instance still reports SERVING, so a late request's quorum checks could take every turn
    # of the other one in the round robin.
    monkeypatch.setattr("dynamo_shop.gateway.quorum_watch.LATE_S", 60)
    async with running_shop() as stopping, running_shop() as running:
        await stopping.server.running[0].servicer.calls.drain()
        addresses = ",".join(f"127.0.0.1:{each.server.port}" for each in (stopping, running))
        async with Peers(f"ipv4:{addresses}") as peers, Web(running, Gateway(peers)).guest() as web:
            for _ in range(4):
                await web.ok("GET", "/api/cart")
