"""Make prices in different currencies comparable, for filters and sorting."""

from decimal import Decimal

from dynamo_protos.shop import common_pb2, currency_pb2, currency_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import Money, from_message
from dynamo_shop.runtime.peers import Peers, call_peer

_COMMON_CURRENCY = "USD"
_SAMPLE_UNITS = 10**9
"""Large enough that rounding the converted amount does not affect the rate."""


class PriceScale:
    def __init__(self, peers: Peers) -> None:
        self._currency = peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
        self._rates = {_COMMON_CURRENCY: Decimal(1)}
        """Bounded by the three-letter codes. The currency service's rates are fixed."""

    async def convert(self, price: Money, timeout_ms: float) -> float:
        """Return the price in US dollars; its own amount if there is no rate. Raises PeerFailed."""
        code = price.currency_code
        if code not in self._rates:
            self._rates[code] = await self._fetch_rate(code, timeout_ms)
        return float(price.amount * self._rates[code])

    async def _fetch_rate(self, code: str, timeout_ms: float) -> Decimal:
        sample = common_pb2.Money(currency_code=code, units=_SAMPLE_UNITS)
        request = currency_pb2.ConvertRequest(amount=sample, to_currency_code=_COMMON_CURRENCY)
        try:
            converted = await call_peer(self._currency.Convert, request, timeout_ms)
        except PeerFailed as error:
            if error.code != "INVALID_ARGUMENT" and error.reason != "PEER_MISSING":
                raise
            return Decimal(1)
        return from_message("amount", converted).amount / _SAMPLE_UNITS
