"""The client process of a gray-failure run. Its clients have their default settings.

It fills the tables, starts the load, and passes each command to its `Recorder`.
"""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack
from pathlib import Path

import grpc

from dynamo_bench.chaos.gray import requests
from dynamo_bench.chaos.gray.recorder import Recorder
from dynamo_bench.chaos.gray.workers import open_blocking_requests
from dynamo_bench.harness.dynamodb import ConnectionPool
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_client import AccessKey, Tls, connect

FILL_TIMEOUT_MS = 10_000
USER = "load"
"""Signs the requests to the gateway of a secured cluster."""


async def start(spec: Spec, stack: AsyncExitStack) -> Recorder:
    tls = Tls.from_environment()
    gateway = ConnectionPool(
        spec["gateway_port"], await _create_key(spec["seeds"]) if tls else None
    )
    keys: dict[str, requests.Keys] = defaultdict(requests.Keys)
    async with connect(*spec["seeds"], timeout_ms=FILL_TIMEOUT_MS) as db:
        await requests.fill_tables(db, gateway)
    db = await stack.enter_async_context(connect(*spec["seeds"]))
    writer = await stack.enter_async_context(connect(*spec["seeds"]))
    channel = await stack.enter_async_context(_open_channel(spec["grpc"], tls))
    by_interface = {
        requests.PYTHON: requests.build_python_requests(db, writer, keys),
        requests.BLOCKING: stack.enter_context(open_blocking_requests(spec["seeds"], keys)),
        requests.GRPC: requests.build_grpc_requests(channel, keys),
        requests.GATEWAY: requests.build_gateway_requests(gateway, keys[requests.DYNAMODB]),
    }
    recorder = Recorder(by_interface, spec["rate"])
    stack.callback(asyncio.create_task(recorder.run()).cancel)
    return recorder


async def _create_key(seeds: list[str]) -> AccessKey:
    async with connect(*seeds, timeout_ms=FILL_TIMEOUT_MS) as db:
        await db.security.create_role(USER)
        await db.security.grant(USER, "admin", "*")
        await db.security.create_user(USER, roles=[USER])
        return await db.security.create_key(USER)


def _open_channel(address: str, tls: Tls | None) -> grpc.aio.Channel:
    direct = "grpc.enable_http_proxy", 0
    if tls is None:
        return grpc.aio.insecure_channel(address, [direct])
    files = tls.ca, tls.key_file(), tls.cert
    credentials = grpc.ssl_channel_credentials(*[Path(str(file)).read_bytes() for file in files])
    host = "grpc.ssl_target_name_override", "localhost"  # the name in every node's certificate
    return grpc.aio.secure_channel(address, credentials, [direct, host])


if __name__ == "__main__":
    run_load_process(start)
