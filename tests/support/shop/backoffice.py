"""Run some services on in-memory tables, with a clock and settings that the test controls."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from importlib import import_module
from typing import Any

import pytest
from google.protobuf.message_factory import GetMessageClass

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import start_server
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.registry import SERVICES
from shop.store import MemoryStore

TIMEOUT_S = 30

START_MS = 10**12


class BackOffice:
    def __init__(self, peers: Peers) -> None:
        self.store, self.now_ms = MemoryStore(), START_MS
        self.host = ServiceHost(Calls(), self.store, peers, lambda: self.now_ms)  # type: ignore[arg-type]
        self.servicers: dict[str, Any] = {}
        self.tasks: list[asyncio.Task[Any]] = []
        self._readers = 0

    async def call(self, rpc: str, /, **fields: Any) -> Any:
        """Call `service.Method` with a request that has these fields."""
        name, method = rpc.split(".")
        service = f"{name.title()}Service"
        described = import_module(f"dynamo_protos.shop.{name}_pb2").DESCRIPTOR.services_by_name
        request = GetMessageClass(described[service].methods_by_name[method].input_type)(**fields)
        kind = getattr(import_module(f"dynamo_protos.shop.{name}_pb2_grpc"), f"{service}Stub")
        stub = self.host.peers.stub(name, kind)
        return await call_peer(getattr(stub, method), request, TIMEOUT_S * 1000)

    async def refuse(self, rpc: str, /, **fields: Any) -> str:
        """Expect a failure; return the invalid field or else the reason."""
        with pytest.raises(PeerFailed) as failed:
            await self.call(rpc, **fields)
        return failed.value.field or failed.value.reason

    def start_work(self, name: str) -> None:
        self.tasks.append(asyncio.create_task(self.servicers[name].work()))

    async def read_events(self, topic: str) -> list[Any]:
        """Return everything that was published to a topic."""
        self._readers += 1
        group = f"reader-{self._readers}"
        for _ in range(2):  # the first call only takes the lease
            response = await self.call("events.ReadGroup", topic=topic, group=group, member="test")
            if response.events:
                break
        return list(response.events)


@asynccontextmanager
async def back_office(
    *services: str | Service, others: Mapping[str, str] | None = None
) -> AsyncIterator[BackOffice]:
    async with Peers(others=others) as peers:
        office = BackOffice(peers)
        chosen = [SERVICES[each] if isinstance(each, str) else each for each in services]
        server = await start_server(chosen, office.host, "127.0.0.1", 0)
        office.servicers = {service.name: servicer for service, servicer in server.running}
        try:
            yield office
        finally:
            for task in office.tasks:
                task.cancel()
            await asyncio.gather(*office.tasks, return_exceptions=True)
            await server.stop(0)


def build_lines(**quantities: int) -> list[common_pb2.Line]:
    return [common_pb2.Line(product_id=id, quantity=units) for id, units in quantities.items()]
