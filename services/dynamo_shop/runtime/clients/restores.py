"""A service's view of the restore id, which the config service keeps (design/shop.md#restores)."""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from dynamo_client import DynamoError
from dynamo_protos.shop import config_pb2, config_pb2_grpc
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.util.deadline import Deadline

FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 30.0


class RestoreWatch:
    def __init__(self, host: ServiceHost) -> None:
        self._host = host

    @property
    def is_shared(self) -> bool:
        """Without a config service, only a restore of the whole cluster is noticed."""
        return not self._host.peers.missing("config")

    @property
    def id(self) -> str:
        """The latest restore that this process knows of, or an empty string."""
        return self._host.flags.restore_id or self._host.tables.get_restore_id()

    async def check(self, deadline: Deadline, evidence: str = "", since: str = "") -> str:
        """Return the current id. With evidence of a restore, it is no longer `since`.

        Raises PeerFailed.
        """
        flags = self._host.flags
        config = self._host.peers.stub("config", config_pb2_grpc.ConfigServiceStub)
        request = config_pb2.CheckRestoreRequest(
            evidence=evidence, restore_id=since, seen_heartbeat=flags.store_heartbeat
        )
        with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
            found = await call_peer(config.CheckRestore, request, deadline.left_ms())
            flags.note_restore(found.restore_id, found.store_heartbeat)
        return self.id

    async def follow(self, work: Callable[[], Awaitable[object]], name: str) -> None:
        """Retry `work` until it succeeds, now and after each restore, until cancelled."""
        restored, pause_s = asyncio.Event(), FIRST_PAUSE_S
        self._host.flags.on_restore.append(restored.set)
        try:
            while True:
                restored.clear()
                try:
                    await work()
                except (ShopError, DynamoError) as error:
                    if pause_s == LONGEST_PAUSE_S:  # peers may still be starting before that
                        structlog.get_logger().warning(f"cannot {name} yet", error=str(error))
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
                else:
                    pause_s = FIRST_PAUSE_S
                    await restored.wait()
        finally:
            self._host.flags.on_restore.remove(restored.set)
