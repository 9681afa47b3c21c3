"""Retries of calls to another process, in virtual time."""

import asyncio
import re
from pathlib import Path
from random import Random

import pytest
from grpc import StatusCode
from shop.scenario import ShopScenario, purchase
from shop.simulation import Process
from timing.virtual_loop import passing, run_virtually

import dynamo_shop
from dynamo_protos.shop import cart_pb2, cart_pb2_grpc, checkout_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import Busy, Degraded, PeerFailed, Stopping
from dynamo_shop.runtime.failures import build_status
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.transport.channels import RemoteChannel
from dynamo_shop.runtime.transport.local_calls import build_rpc_error
from dynamo_shop.runtime.transport.retries import is_read, repeating
from dynamo_shop.util.deadline import loop_time_s

GONE = (StatusCode.UNAVAILABLE, "connection refused")


def answer(error):
    status = build_status(error, writes=False)
    return status.code, status.details, status.trailing_metadata


class Network:
    """Replaces `Backends`. `fail` returns the status of a call, or None to let it succeed."""

    def __init__(self, fail, service=None) -> None:
        self.fail, self.service, self.sent = fail, service, []

    def unary_unary(self, path, **codecs):
        name = path.rpartition("/")[2]

        async def call(request, timeout, metadata):
            self.sent.append((name, loop_time_s(), timeout))
            if status := self.fail():
                raise build_rpc_error(*status)
            return await getattr(self.service, name)(request, timeout) if self.service else True

        return call


def connect(network):
    return cart_pb2_grpc.CartServiceStub(RemoteChannel("cart", network))


async def succeeds(method, after_s=0.0, timeout_ms=5000):
    await passing(after_s)
    try:
        return await call_peer(method, None, timeout_ms)
    except PeerFailed:
        return False


@pytest.mark.parametrize(
    ("method", "status", "attempts"),
    [
        ("GetCart", GONE, 4),
        ("GetCart", answer(Stopping("stopping")), 4),
        ("GetCart", answer(Busy("busy")), 1),
        ("GetCart", answer(Degraded("off")), 1),
        ("GetCart", answer(PeerFailed("UNAVAILABLE", "UNAVAILABLE", "next hop", True)), 1),
        ("AddItem", GONE, 1),
    ],
)
def test_only_reads_whose_instance_is_gone_are_retried(method, status, attempts):
    network = Network(lambda: status)
    assert not run_virtually(succeeds(getattr(connect(network), method)))
    assert len(network.sent) == attempts


def test_retries_share_the_callers_deadline():
    network = Network(lambda: GONE)
    run_virtually(succeeds(connect(network).GetCart, timeout_ms=140))
    assert [at_s + timeout_s for _, at_s, timeout_s in network.sent] == pytest.approx([0.14] * 2)


@pytest.mark.slow
@pytest.mark.parametrize(("failing", "successes_min"), [(0.03, 499), (0.5, 230), (1, 0)])
def test_failing_peer_gets_at_most_a_fifth_more_reads(failing, successes_min):
    rng = Random(1)
    network = Network(lambda: GONE if rng.random() < failing else None)

    async def read():
        carts = connect(network)
        return await asyncio.gather(*(succeeds(carts.GetCart, n / 50) for n in range(500)))

    assert sum(run_virtually(read())) >= successes_min
    assert 500 < len(network.sent) <= 1.2 * 500


def test_repeats_are_limited_only_while_the_peer_fails():
    network = Network(lambda: GONE if loop_time_s() < 1 else None)

    async def repeat():
        add = connect(network).AddItem
        with repeating():
            assert not any([await succeeds(add) for _ in range(50)])
            assert len(network.sent) < 15
            await passing(1.1)
            assert all([await succeeds(add) for _ in range(50)])

    run_virtually(repeat())


@pytest.mark.long
def test_sagas_keep_to_the_budget_and_all_finish(monkeypatch):
    buyers, outage_s, stub, networks = 200, 6, Process.stub, []

    def stub_with_remote_inventory(process, name, kind):
        if name != "inventory" or kind is None:
            return stub(process, name, kind)
        if not networks:
            fail = lambda: GONE if loop_time_s() < outage_s else None  # noqa: E731
            networks.append(Network(fail, stub(process, name, kind)))
            process.inventory = inventory_pb2_grpc.InventoryServiceStub(
                RemoteChannel(name, networks[0])
            )
        return process.inventory

    async def sell():
        scenario = ShopScenario(seed=1, faults=0)
        await scenario.open(stock=buyers)

        async def buy(number):
            await passing(number * 5 / buyers)
            name, state = f"buyer-{number}", checkout_pb2.CHECKOUT_STATE_PENDING
            item = cart_pb2.AddItemRequest(
                cart_id=name, product_id="mug", quantity=1, request_id="a"
            )
            await scenario.ask("cart", "AddItem", item)
            while state == checkout_pb2.CHECKOUT_STATE_PENDING:
                state = (await scenario.ask("checkout", "PlaceOrder", purchase(name), 60)).state
            return state

        states = await asyncio.gather(*map(buy, range(buyers)))
        scenario.front.kill()
        return states

    monkeypatch.setattr(Process, "stub", stub_with_remote_inventory)
    assert run_virtually(sell()) == [checkout_pb2.CHECKOUT_STATE_CONFIRMED] * buyers
    assert buyers < sum(at_s < outage_s for _, at_s, _ in networks[0].sent) <= 1.2 * buyers


def test_no_write_is_taken_for_a_read():
    code = "".join(file.read_text() for file in Path(dynamo_shop.__file__).parent.rglob("*.py"))
    writes = re.findall(r"write_rpc\n\s+async def (\w+)", code)
    assert "PlaceOrder" in writes
    assert not list(filter(is_read, writes))
