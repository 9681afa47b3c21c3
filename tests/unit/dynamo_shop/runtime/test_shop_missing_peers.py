"""A service with missing peers reports them and starts no work that it cannot finish."""

import re
from pathlib import Path

import pytest
from shop.scenario import purchase
from shop.server import running_shop
from structlog.testing import capture_logs

import dynamo_shop
from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.hosting.serve import _select_work
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.service import RunningService
from dynamo_shop.services.registry import DEFAULT_PEERS, SERVICES


async def test_error_names_the_missing_peers() -> None:
    async with (
        running_shop(names=["checkout"]) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        with pytest.raises(PeerFailed, match="PORT: cart, catalog, currency") as caught:
            await call_peer(checkout.PlaceOrder, purchase("ann"), 5000)
        assert (caught.value.code, caught.value.reason) == ("UNAVAILABLE", "PEER_MISSING")
        assert not shop.tables.dump()["shop_saga"]
        quote = checkout_pb2.CreateQuoteRequest(cart_id="ann", currency_code="EUR")
        with pytest.raises(PeerFailed, match=r"PORT: cart$"):
            await call_peer(checkout.CreateQuote, quote, 5000)


def test_missing_peer_logs_a_warning_and_disables_background_work() -> None:
    peers, names = Peers(others=DEFAULT_PEERS), ("checkout", "payment")
    peers.register_local("127.0.0.1:1", names)
    checkout, payment = (RunningService(SERVICES[name], None) for name in names)
    with capture_logs() as logs:
        assert list(_select_work([checkout, payment], peers)) == ["payment"]
    (warning,) = logs
    assert warning["event"].endswith("inventory, order, shipping")


def test_every_service_names_the_peers_that_it_calls() -> None:
    for name, service in SERVICES.items():
        files = (Path(dynamo_shop.__file__).parent / "services" / name).rglob("*.py")
        code = "".join(file.read_text("utf-8") for file in files if file.stem != "replay")
        called = set(re.findall(r'\.stub\(\s*"(\w+)"', code))
        called |= {"currency"} if "list_currencies" in code else set()
        assert set(service.needs) - {"smtp"} <= called <= {*service.needs, *service.uses}, name


def test_every_service_names_the_kinds_of_timers_that_it_sets() -> None:
    for name, service in SERVICES.items():
        files = (Path(dynamo_shop.__file__).parent / "services" / name).rglob("*.py")
        code = "".join(file.read_text("utf-8") for file in files)
        declared = {kind for spec in service.tables for kind in spec.prefixes}
        assert set(re.findall(r'DurableTimers\([^"]*"([\w-]+)"', code)) == declared, name
