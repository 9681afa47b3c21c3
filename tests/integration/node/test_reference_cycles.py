"""With the collector off, a node frees what its connections, requests and epochs have used.

A cycle that lives for a second waits for a full collection, with every buffer that it refers to.
"""

import asyncio
import os
import signal
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from drivers.table_operations import COLUMNS, OPERATIONS, Case
from google.protobuf.message_factory import GetMessageClass
from processes.cluster_process import ENVIRONMENT, ClusterProcess, until

from dynamo.toolkit.process.child import python_command
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo.wire.rpc.options import SERVER_VARIABLE
from dynamo.wire.tls import Credentials
from dynamo_client import Database, DynamoError, Field, Index, connect
from dynamo_node.local.secure import root_files
from dynamo_protos import kv_pb2, pipeline_pb2, strong_pb2, tables_pb2, transactions_pb2

pytestmark = pytest.mark.integration

LIBRARY_CYCLES = (
    "_get_class_mro_and_typevar_mappings",  # msgspec meets a new type
    "SystemRoute method",  # aiohttp has no route
    "__pyx_scope_struct_",  # grpcio, in every call
    "RPCState _ServicerContext list partial tuple",  # grpcio, in a call that has a callback
)
"""These refer to no connection or buffer."""
GRPC_ITEMS = {
    "KV": ("siblings", b"k"),
    "StrongKV": ("strong", b"k"),
    "Transactions": ("transactional", {}),
}
PROTOS = kv_pb2, pipeline_pb2, strong_pb2, tables_pb2, transactions_pb2
KINDS = [kind for kinds in COLUMNS.values() for kind in kinds]


class Site(ClusterProcess):
    def __init__(self, data: Path, *, is_secure: bool) -> None:
        options = ["--secure"] if is_secure else []
        super().__init__(data, 2, *options, command=python_command("programs.cycle_reporting_node"))
        self.tls = root_files(data) if is_secure else None
        self.rounds = 0

    def connect(self) -> Database:
        tls = self.tls or False
        return connect(self.seeds, tls=tls, timeout_ms=30_000, connect_timeout_ms=30_000)

    def open_channel(self) -> grpc.aio.Channel:
        address = f"127.0.0.1:{self.port + 100}"
        if self.tls is None:
            return grpc.aio.insecure_channel(address)
        files = [
            self.data / "certs" / name for name in ("ca.crt", "client.root.key", "client.root.crt")
        ]
        credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, files))
        return grpc.aio.secure_channel(address, credentials)

    async def send(self, port: int, data: bytes, *, uses_tls: bool) -> bytes:
        context = None
        if self.tls is not None and uses_tls:
            certificates = self.data / "certs"
            context = ssl.create_default_context(cafile=certificates / "ca.crt")
            context.load_cert_chain(
                certificates / "client.root.crt", certificates / "client.root.key"
            )
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        try:
            writer.write(data)
            return await reader.read(1 << 20)
        finally:
            writer.transport.abort()

    async def report(self, name: str) -> dict[str, Any]:
        def list_reports() -> list[dict[str, Any]]:
            return [each for each in self.events(name) if each["event"] == "cycles"]

        before = len(list_reports())
        os.kill(self.pid(name), signal.SIGUSR1)
        await until(lambda: len(list_reports()) > before, f"{name} reports its cycles")
        return list_reports()[-1]

    async def find_cycles(self, work: Callable[[Site], Awaitable[None]]) -> set[str]:
        """Return the cycles that n1 has after a second round. The first one imports modules."""
        for _ in range(2):
            self.rounds += 1
            await work(self)
            cycles = (await self.report("n1"))["cycles"]
        return {each for each in cycles if not each.startswith(LIBRARY_CYCLES)}


async def make_requests(site: Site) -> None:
    async with site.connect() as db:
        db.transactions.use_nodes()
        openers = {"strong": db.strong, "transactional": db.transactions.table}
        for kind in KINDS:
            for call, check, _ in OPERATIONS:
                table = openers.get(kind, db.table)(kind)
                with suppress(DynamoError):
                    await check(Case(db, kind, table, f"{call} {site.rounds}"))


async def connect_clients(site: Site) -> None:
    async with site.connect() as db:
        await db.table("session").get("k")
        await db.status()
    async with site.connect() as db:
        await db.table("session").watch().begin()
        db._require_router().links.reset()


async def connect_through_relay(site: Site) -> None:
    is_ready = asyncio.Event()
    hello = Hello("client", "relayed", b"", relay_to="n2")
    callbacks = Callbacks(
        lambda _: hello, lambda *_: None, lambda *_: is_ready.set(), lambda *_: None
    )
    async with LinkSet(callbacks, credentials=site.tls and Credentials(site.tls)) as links:
        await links.dial("127.0.0.1", site.port)
        await is_ready.wait()


async def call_grpc(site: Site) -> None:
    """Call every method. Some calls fail, and the streams end with their connection."""
    services = [each for file in PROTOS for each in file.DESCRIPTOR.services_by_name.values()]
    async with site.open_channel() as channel:
        for method in [method for service in services for method in service.methods]:
            table, key = GRPC_ITEMS.get(method.containing_service.name, ("missing", b""))
            fields = {"table": table, "key": key}
            known = {
                name: fields[name] for name in fields if name in method.input_type.fields_by_name
            }
            request = GetMessageClass(method.input_type)(**known).SerializeToString()
            call = channel.stream_stream(f"/{method.containing_service.full_name}/{method.name}")()
            with suppress(grpc.RpcError, asyncio.InvalidStateError):
                await call.write(request)
                await call.done_writing()
                await call.read()


async def fetch_pages(site: Site) -> None:
    for path in ("/health", "/metrics", "/", "/console/", "/missing"):
        request = f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode()
        assert (await site.send(site.port + 200, request, uses_tls=True)).startswith(b"HTTP/1.1")


async def speak_another_protocol(site: Site) -> None:
    for offset in (0, 100, 200):
        for data, uses_tls in [
            (b"SSH-2.0\r\n" * 9, True),
            (b"SSH-2.0\r\n" * 9, False),
            (b"\x16\x03\x01\x00\x04junk" * 9, False),
        ]:
            with suppress(OSError):
                await site.send(site.port + offset, data, uses_tls=uses_tls)


async def restart_peer(site: Site) -> None:
    await site.until_serving(not_by=site.kill("n2"))


async def change_tables(site: Site) -> None:
    async with site.connect() as db:
        await db.create_table(f"t{site.rounds}", n=2, r=1, w=1)
        await db.alter_table(f"t{site.rounds}", r=2)
        await db.drop_table(f"t{site.rounds}")


async def create_tables(site: Site) -> None:
    async with site.connect() as db:
        for kind in KINDS[:-1]:
            await db.create_table(kind, conflict_rule=kind)
        await db.transactions.create_table(
            "transactional",
            indexes=[Index("by-owner", "owner")],
            change_log=True,
            expiry=Field("until", "number"),
        )


WORKLOADS = (
    connect_clients,
    connect_through_relay,
    call_grpc,
    fetch_pages,
    speak_another_protocol,
    make_requests,
    restart_peer,
    change_tables,
)


@pytest.mark.parametrize(
    ("is_secure", "grpc_server"),
    [
        (True, ""),
        pytest.param(False, "", marks=pytest.mark.long),
        pytest.param(True, "grpcio", marks=pytest.mark.long),
    ],
)
async def test_nothing_needs_the_collector(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_secure: bool, grpc_server: str
) -> None:
    monkeypatch.setitem(ENVIRONMENT, SERVER_VARIABLE, grpc_server)
    async with Site(tmp_path / "data", is_secure=is_secure) as site:
        await create_tables(site)
        for work in WORKLOADS:
            assert not await site.find_cycles(work), work.__name__
        async with asyncio.timeout(30):  # a past kernel stays until its last write is durable
            while (await site.report("n1"))["kernels"] != 1:
                pass
