"""gRPC handlers for `shop.v1.ConfigService`; see config.proto.

One strong item holds the text of every setting that differs from its default, another the
currency settings, and a third the shop's profile.
"""

import asyncio

from dynamo_client import Conflict, DynamoError, StrongItem
from dynamo_protos.shop import config_pb2, config_pb2_grpc
from dynamo_protos.shop.currency_pb2 import CurrencySettings, GetCurrencySettingsRequest
from dynamo_shop.domain.demo import apply_default_currency, is_demo
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.profile import check_profile
from dynamo_shop.domain.settings import DEMO_FULFILMENT, SETTINGS, find_setting, format_value
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.config.restores import CONFIG, RestoreDetector
from dynamo_shop.services.config.samples import TIMEOUT_MS, withdraw_samples
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

SHARED_READ_S = 0.05
"""How long a read of the profile also serves the currency service. Raising it delays new rates."""

_KEY, _CURRENCIES_KEY, _PROFILE_KEY = "settings", "currencies", "profile"


class ConfigService(config_pb2_grpc.ConfigServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._flags = host.calls, host.flags
        self._restores = RestoreDetector(host.tables, host.wall_ms)
        self._table = host.tables.strong(CONFIG.name)
        self._both = Cache[None, dict[str, StrongItem | DynamoError]](1, SHARED_READ_S)
        self._peers = host.peers
        self._profile_changed = asyncio.Event()

    async def work(self) -> None:
        """Withdraw the sample products once the shop is no demo: at the start, or when named."""
        while True:
            self._profile_changed.clear()
            if not self._peers.missing("catalog"):
                profile = await self._load(_PROFILE_KEY, config_pb2.ShopProfile, TIMEOUT_MS)
                if not is_demo(profile):
                    await withdraw_samples(self._peers)
            await self._profile_changed.wait()

    @read_rpc
    async def GetConfig(
        self, request: config_pb2.GetConfigRequest, timeout_ms: float
    ) -> config_pb2.Config:
        check = config_pb2.CheckRestoreRequest(seen_heartbeat=request.seen_heartbeat)
        item, store = await await_both(
            self._table.get(_KEY, timeout_ms=timeout_ms),
            self._restores.check(check, Deadline(timeout_ms)),
        )
        config = _render(item)
        config.restore_id, config.store_heartbeat = store.restore_id, store.heartbeat
        return config

    @write_rpc
    async def CheckRestore(
        self, request: config_pb2.CheckRestoreRequest, timeout_ms: float
    ) -> config_pb2.CheckRestoreResponse:
        store = await self._restores.check(request, Deadline(timeout_ms), must_beat=True)
        return config_pb2.CheckRestoreResponse(
            restore_id=store.restore_id, store_heartbeat=store.heartbeat
        )

    @write_rpc
    async def SetSetting(
        self, request: config_pb2.SetSettingRequest, timeout_ms: float
    ) -> config_pb2.Config:
        return await self._set(request, Deadline(timeout_ms))

    @read_rpc
    async def LoadCurrencySettings(
        self, request: GetCurrencySettingsRequest, timeout_ms: float
    ) -> CurrencySettings:
        if not request.allow_cached:
            self._both.clear()
        items = await self._read_both(timeout_ms)
        settings = _decode(CurrencySettings, items[_CURRENCIES_KEY])
        if settings.shop_currency_code:
            return settings
        profile = _decode(config_pb2.ShopProfile, items[_PROFILE_KEY])
        return apply_default_currency(settings, profile)

    @write_rpc
    async def StoreCurrencySettings(
        self, request: CurrencySettings, timeout_ms: float
    ) -> CurrencySettings:
        return await self._store(_CURRENCIES_KEY, request, timeout_ms)

    @read_rpc
    async def GetShopProfile(
        self, request: config_pb2.GetShopProfileRequest, timeout_ms: float
    ) -> config_pb2.ShopProfile:
        self._both.clear()
        return _decode(config_pb2.ShopProfile, (await self._read_both(timeout_ms))[_PROFILE_KEY])

    @write_rpc
    async def PutShopProfile(
        self, request: config_pb2.ShopProfile, timeout_ms: float
    ) -> config_pb2.ShopProfile:
        check_profile(request)
        deadline = Deadline(timeout_ms)
        stored = await self._load(_PROFILE_KEY, config_pb2.ShopProfile, deadline.left_ms())
        is_current = not request.HasField("version") or request.version == stored.version
        if request.name and not stored.name and is_current:  # first, so that no crash skips it
            end_demo = config_pb2.SetSettingRequest(name=DEMO_FULFILMENT.name, value="false")
            await self._set(end_demo, deadline)
        try:
            return await self._store(_PROFILE_KEY, request, deadline.left_ms())
        finally:
            self._profile_changed.set()  # a write that failed may have been applied

    async def _set(
        self, request: config_pb2.SetSettingRequest, deadline: Deadline
    ) -> config_pb2.Config:
        setting = find_setting(request.name)
        value = setting.parse(request.value) if request.value else setting.default
        item = await self._table.get(_KEY, timeout_ms=deadline.left_ms())
        while True:
            if request.HasField("expected_version") and request.expected_version != item.version:
                raise _build_conflict_error(item)
            values = {**item.get({}), setting.name: format_value(value)}
            if value == setting.default:
                del values[setting.name]
            try:
                version = await self._table.put(
                    _KEY, values, if_version=item.version, timeout_ms=deadline.left_ms()
                )
            except Conflict as conflict:
                item = conflict.item
            else:
                self._flags.apply(values)
                return _render(StrongItem(values, version))

    async def _load[Versioned: (CurrencySettings, config_pb2.ShopProfile)](
        self, key: str, kind: type[Versioned], timeout_ms: float
    ) -> Versioned:
        return _decode(kind, await self._table.get(key, timeout_ms=timeout_ms))

    async def _read_both(self, timeout_ms: float) -> dict[str, StrongItem | DynamoError]:
        """Read the profile and the currencies, which every page needs, in one request."""
        keys = (_PROFILE_KEY, _CURRENCIES_KEY)

        async def read() -> dict[str, StrongItem | DynamoError]:
            items = await self._table.batch_get(keys, timeout_ms=timeout_ms)
            return dict(zip(keys, items, strict=True))

        return await self._both.get(None, read)

    async def _store[Versioned: (CurrencySettings, config_pb2.ShopProfile)](
        self, key: str, message: Versioned, timeout_ms: float
    ) -> Versioned:
        version = message.version if message.HasField("version") else None
        try:
            message.version = await self._table.put(
                key, encode_message(message), if_version=version, timeout_ms=timeout_ms
            )
        except Conflict as conflict:
            raise _build_conflict_error(conflict.item) from None
        finally:
            self._both.clear()
        return message


def _decode[Versioned: (CurrencySettings, config_pb2.ShopProfile)](
    kind: type[Versioned], item: StrongItem | DynamoError
) -> Versioned:
    if isinstance(item, DynamoError):
        raise item
    message = decode_message(kind, item.get())
    message.version = item.version
    return message


def _build_conflict_error(item: StrongItem) -> FailedPrecondition:
    message = f"the settings have version {item.version}; read them again"
    return FailedPrecondition("VERSION_CHANGED", message)


def _render(item: StrongItem) -> config_pb2.Config:
    values = item.get({})
    return config_pb2.Config(
        version=item.version,
        settings=[
            config_pb2.Setting(
                name=name,
                value=values.get(name, format_value(setting.default)),
                default_value=format_value(setting.default),
                description=setting.description,
                choices=setting.choices,
            )
            for name, setting in sorted(SETTINGS.items())
        ],
    )


SERVICE = Service(
    name="config",
    grpc_names=("shop.v1.ConfigService",),
    make=ConfigService,
    register=config_pb2_grpc.add_ConfigServiceServicer_to_server,
    tables=(CONFIG,),
    uses=("catalog",),
    work=ConfigService.work,
)
