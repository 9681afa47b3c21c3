"""gRPC handlers for `shop.v1.CurrencyService`; see currency.proto.

The config service stores the settings, so this one runs without access to the store.
"""

from datetime import UTC, date, datetime

from dynamo_protos.shop import common_pb2, config_pb2_grpc, currency_pb2, currency_pb2_grpc
from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_protos.shop.currency_pb2 import CurrencySettings, GetCurrencySettingsRequest
from dynamo_shop.domain.demo import apply_default_currency
from dynamo_shop.domain.money import as_message, from_message
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.currency.ecb import merge_rates, read_ecb_file
from dynamo_shop.services.currency.logic import Exchange, normalize_settings, parse_settings
from dynamo_shop.util.cache import LastingCopy
from dynamo_shop.util.deadline import Deadline

MAX_AGE_S = 5.0
"""Raising it delays edits; lowering it adds strong reads."""


class CurrencyService(currency_pb2_grpc.CurrencyServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._config = host.peers.stub("config", config_pb2_grpc.ConfigServiceStub)
        self._exchange = LastingCopy(self._load_exchange, MAX_AGE_S)

    @read_rpc
    async def ListCurrencies(
        self, request: currency_pb2.ListCurrenciesRequest, timeout_ms: float
    ) -> currency_pb2.ListCurrenciesResponse:
        return (await self._exchange.get(timeout_ms)).describe(self._today)

    @read_rpc
    async def Convert(
        self, request: currency_pb2.ConvertRequest, timeout_ms: float
    ) -> common_pb2.Money:
        amount, code = from_message("amount", request.amount), request.to_currency_code
        exchange = await self._exchange.get(timeout_ms)
        if request.estimate:
            return as_message(exchange.estimate(amount, code))
        return as_message(exchange.convert(amount, code, self._today))

    @read_rpc
    async def GetCurrencySettings(
        self, request: GetCurrencySettingsRequest, timeout_ms: float
    ) -> CurrencySettings:
        return await self._load(timeout_ms)

    @write_rpc
    async def PutCurrencySettings(
        self, request: CurrencySettings, timeout_ms: float
    ) -> CurrencySettings:
        return await self._store(request, timeout_ms)

    @write_rpc
    async def ImportEcbRates(
        self, request: currency_pb2.ImportEcbRatesRequest, timeout_ms: float
    ) -> CurrencySettings:
        file, deadline = read_ecb_file(request.file), Deadline(timeout_ms)
        while True:
            merged = merge_rates(await self._load(deadline.left_ms()), file, self._today)
            with ignore_reasons("VERSION_CHANGED"):
                return await self._store(merged, deadline.left_ms())

    @property
    def _today(self) -> date:
        return datetime.fromtimestamp(self._wall_ms() / 1000, UTC).date()

    async def _load(self, timeout_ms: float, allow_cached: bool = False) -> CurrencySettings:
        request = GetCurrencySettingsRequest(allow_cached=allow_cached)
        return await call_peer(self._config.LoadCurrencySettings, request, timeout_ms)

    async def _store(self, requested: CurrencySettings, timeout_ms: float) -> CurrencySettings:
        settings = normalize_settings(requested, self._today)
        try:
            return await call_peer(self._config.StoreCurrencySettings, settings, timeout_ms)
        finally:
            self._exchange.invalidate()

    async def _load_exchange(self, timeout_ms: float) -> Exchange:
        """Without a config service that stores settings, the merchant cannot have chosen."""
        has_chosen = self._exchange.last is not None and not self._exchange.last.is_sample
        settings = CurrencySettings()
        with ignore_reasons(*(() if has_chosen else ("PEER_MISSING", "UNIMPLEMENTED"))):
            settings = await self._load(timeout_ms, allow_cached=True)
        # The config service knows the shop's name, but only this process may know of Stripe.
        return parse_settings(apply_default_currency(settings, ShopProfile()))


SERVICE = Service(
    name="currency",
    grpc_names=("shop.v1.CurrencyService",),
    make=CurrencyService,
    register=currency_pb2_grpc.add_CurrencyServiceServicer_to_server,
    uses=("config",),
)
