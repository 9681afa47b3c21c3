"""gRPC handlers for `shop.v1.CurrencyService`; see currency.proto."""

from dynamo_protos.shop import common_pb2, currency_pb2, currency_pb2_grpc
from dynamo_shop.currency.logic import convert, load_rates
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import read_rpc
from dynamo_shop.runtime.service import Service, ServiceHost


class CurrencyService(currency_pb2_grpc.CurrencyServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._rates = host.calls, load_rates()

    @read_rpc
    async def ListCurrencies(
        self, request: currency_pb2.ListCurrenciesRequest, timeout_ms: float
    ) -> currency_pb2.ListCurrenciesResponse:
        return currency_pb2.ListCurrenciesResponse(currency_codes=self._rates)

    @read_rpc
    async def Convert(
        self, request: currency_pb2.ConvertRequest, timeout_ms: float
    ) -> common_pb2.Money:
        amount = from_message("amount", request.amount)
        return as_message(convert(amount, request.to_currency_code, self._rates))


SERVICE = Service(
    name="currency",
    grpc_names=("shop.v1.CurrencyService",),
    make=CurrencyService,
    register=currency_pb2_grpc.add_CurrencyServiceServicer_to_server,
)
