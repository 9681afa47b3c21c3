"""A process's copy of the run-time settings. It keeps the last values if the store is down."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from dynamo_protos.shop import config_pb2, config_pb2_grpc
from dynamo_shop.domain.errors import Degraded, InvalidArgument, PeerFailed
from dynamo_shop.domain.settings import Feature, Setting, find_setting
from dynamo_shop.runtime.load import DEGRADED, LoadMonitor
from dynamo_shop.runtime.peers import Peers, call_peer

REFRESH_S = 2.0
"""Raising it delays changes; lowering it costs each process more strong reads."""
REFRESH_TIMEOUT_MS = 2000


class Flags:
    def __init__(self, load: LoadMonitor | None = None) -> None:
        self._load = load
        self._values: dict[str, Any] = {}
        self.restore_id, self.store_heartbeat = "", 0
        self.outdated = asyncio.Event()
        """Set once the restore id differs from the first that this process has seen."""
        self.on_restore: list[Callable[[], None]] = []
        """Called when the restore id changes."""

    def get[Value: (bool, int, float, str)](self, setting: Setting[Value]) -> Value:
        value: Value = self._values.get(setting.name, setting.default)
        return value

    def is_enabled(self, feature: Feature) -> bool:
        """Return false if staff turned the feature off or this process or a caller is degraded."""
        is_degraded = DEGRADED.get() or (self._load is not None and self._load.is_degraded)
        return self.get(feature.value) and not is_degraded

    def require(self, feature: Feature) -> None:
        """Raises Degraded if the feature is off."""
        if not self.is_enabled(feature):
            name = feature.name.lower().replace("_", " ")
            raise Degraded(f"the shop has temporarily turned off {name}; try again later")

    def note_restore(self, restore_id: str, heartbeat: int) -> None:
        if heartbeat < self.store_heartbeat:  # a delayed response
            return
        is_first, self.store_heartbeat = not self.store_heartbeat, heartbeat
        if restore_id != self.restore_id:
            self.restore_id = restore_id
            if not is_first:
                self.outdated.set()
            for forget in self.on_restore:
                forget()

    def apply(self, values: Mapping[str, object]) -> None:
        """Replace all values. Those that only another version understands are skipped."""
        self._values = {}
        for name, value in values.items():
            with suppress(InvalidArgument):
                self._values[name] = find_setting(name).parse(str(value))


async def refresh_config(flags: Flags, peers: Peers) -> None:
    """Copy the settings from the config service once, if it is reachable."""
    config = peers.stub("config", config_pb2_grpc.ConfigServiceStub)
    with suppress(PeerFailed):
        request = config_pb2.GetConfigRequest(seen_heartbeat=flags.store_heartbeat)
        current = await call_peer(config.GetConfig, request, REFRESH_TIMEOUT_MS)
        flags.apply({setting.name: setting.value for setting in current.settings})
        flags.note_restore(current.restore_id, current.store_heartbeat)


async def follow_config(flags: Flags, peers: Peers) -> None:
    """Refresh the settings until cancelled."""
    while True:
        await refresh_config(flags, peers)
        await asyncio.sleep(REFRESH_S)
