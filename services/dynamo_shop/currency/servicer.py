"""The methods of `shop.v1.CurrencyService`: parse, call, render. No rule is here."""

from dynamo_protos.shop import common_pb2, currency_pb2, currency_pb2_grpc
from dynamo_shop.currency.logic import converted, known_rates
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import reads
from dynamo_shop.runtime.service import Host, Service


class CurrencyService(currency_pb2_grpc.CurrencyServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._rates = host.calls, known_rates()

    @reads
    async def ListCurrencies(
        self, request: currency_pb2.ListCurrenciesRequest, timeout_ms: float
    ) -> currency_pb2.ListCurrenciesResponse:
        """Those with a rate."""
        return currency_pb2.ListCurrenciesResponse(currency_codes=self._rates)

    @reads
    async def Convert(
        self, request: currency_pb2.ConvertRequest, timeout_ms: float
    ) -> common_pb2.Money:
        """An amount in another currency."""
        amount = from_message("amount", request.amount)
        return as_message(converted(amount, request.to_currency_code, self._rates))


SERVICE = Service(
    name="currency",
    grpc_names=("shop.v1.CurrencyService",),
    make=CurrencyService,
    register=currency_pb2_grpc.add_CurrencyServiceServicer_to_server,
)
