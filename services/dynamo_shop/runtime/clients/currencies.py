"""The currencies that the shop sells in."""

from dynamo_protos.shop import currency_pb2_grpc
from dynamo_protos.shop.currency_pb2 import ListCurrenciesRequest, ListCurrenciesResponse
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument
from dynamo_shop.runtime.peers import Peers, call_peer

MAX_AGE_S = 2.0
"""How long callers keep the list. Raising it delays the merchant's changes."""


async def list_currencies(peers: Peers, timeout_ms: float) -> ListCurrenciesResponse:
    """Raises PeerFailed."""
    stub = peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
    return await call_peer(stub.ListCurrencies, ListCurrenciesRequest(), timeout_ms)


def check_on_sale(listed: ListCurrenciesResponse, code: str) -> None:
    """Raise InvalidArgument or FailedPrecondition unless customers can pay in the currency."""
    if code not in listed.currency_codes:
        remedy = f"choose from {', '.join(listed.currency_codes)}"
        if code in listed.paused_currency_codes:
            problem = f"sales in {code} are paused until its exchange rate is renewed"
            raise FailedPrecondition("RATE_STALE", f"{problem}; {remedy}")
        raise InvalidArgument("currency_code", f"the shop does not sell in {code[:4]!r}; {remedy}")


def check_known(listed: ListCurrenciesResponse, field: str, code: str) -> None:
    """Raise InvalidArgument unless an amount in the currency can be converted."""
    if code not in listed.known_currency_codes:
        remedy = f"use {listed.shop_currency_code}, or add a rate under /staff/currencies"
        raise InvalidArgument(field, f"the shop has no exchange rate for {code[:4]!r}; {remedy}")
