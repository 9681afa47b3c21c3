"""A service whose peers are nowhere says so, and begins nothing that it cannot finish."""

import re
from pathlib import Path

import pytest
from shop_town import purchase
from shop_world import running_shop
from structlog.testing import capture_logs

import dynamo_shop
from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import Peers, asked
from dynamo_shop.runtime.serve import _able
from dynamo_shop.runtime.service import Running
from dynamo_shop.services import ELSEWHERE, SERVICES


async def test_calls_are_told_what_is_missing() -> None:
    async with (
        running_shop(names=["checkout"]) as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        with pytest.raises(PeerFailed, match="PORT: cart, catalog, currency") as caught:
            await asked(checkout.PlaceOrder, purchase("ann"), 5000)
        assert (caught.value.code, caught.value.reason) == ("UNAVAILABLE", "PEER_MISSING")
        assert not shop.tables.told()["shop_saga"]
        quote = checkout_pb2.CreateQuoteRequest(cart_id="ann", currency_code="EUR")
        with pytest.raises(PeerFailed, match=r"PORT: cart$"):
            await asked(checkout.CreateQuote, quote, 5000)


def test_who_lacks_a_peer_warns_and_takes_up_no_work() -> None:
    peers, names = Peers(others=ELSEWHERE), ("checkout", "payment")
    peers.found_at("127.0.0.1:1", names)
    checkout, payment = (Running(SERVICES[name], None) for name in names)
    with capture_logs() as logs:
        assert _able([checkout, payment], peers) == [payment]
    (warning,) = logs
    assert warning["event"].endswith("inventory, order, shipping")


def test_every_service_names_the_peers_that_it_calls() -> None:
    for name, service in SERVICES.items():
        files = (Path(dynamo_shop.__file__).parent / name).glob("*.py")
        code = "".join(file.read_text("utf-8") for file in files if file.stem != "replay")
        assert set(re.findall(r'\.stub\(\s*"(\w+)"', code)) == set(service.needs) - {"smtp"}
