"""gRPC handlers for `shop.v1.ConfigService`; see config.proto.

One strong item holds the text of every setting that differs from its default.
"""

from dynamo_client import Conflict, StrongItem
from dynamo_protos.shop import config_pb2, config_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.settings import SETTINGS, find_setting, format_value
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.tables import TableSpec

CONFIG = TableSpec("shop_config", "strong")
_KEY = "settings"


class ConfigService(config_pb2_grpc.ConfigServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._flags = host.calls, host.flags
        self._table = host.tables.strong(CONFIG.name)

    @read_rpc
    async def GetConfig(
        self, request: config_pb2.GetConfigRequest, timeout_ms: float
    ) -> config_pb2.Config:
        return _render(await self._table.get(_KEY, timeout_ms=timeout_ms))

    @write_rpc
    async def SetSetting(
        self, request: config_pb2.SetSettingRequest, timeout_ms: float
    ) -> config_pb2.Config:
        setting, deadline = find_setting(request.name), Deadline(timeout_ms)
        value = setting.parse(request.value) if request.value else setting.default
        item = await self._table.get(_KEY, timeout_ms=timeout_ms)
        while True:
            if request.HasField("expected_version") and request.expected_version != item.version:
                raise FailedPrecondition(
                    "VERSION_CHANGED", f"the settings have version {item.version}; read them again"
                )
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
)
