"""`dynamo-shop serve`: some services in one process, until SIGTERM or Ctrl-C, then drain.

While the store has no quorum for a read, health says NOT_SERVING: a load balancer may then prefer
another process, and calls that come all the same are told why.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import structlog

from dynamo_client import connect
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.peers import Peers, nowhere
from dynamo_shop.runtime.process import ready_file, stop_signal
from dynamo_shop.runtime.server import ShopServer, start_server
from dynamo_shop.runtime.service import Host, Running, Service
from dynamo_shop.store.tables import Tables, open_tables

GRACE_S = 10.0
"""What calls underway get at the end. Raising it: a stop may take longer."""
PROBE_INTERVAL_S, PROBE_TIMEOUT_MS = 1.0, 1000


class ServeOptions(NamedTuple):
    """What the command line said."""

    services: Sequence[Service]
    seeds: str
    host: str
    port: int
    peers: Mapping[str, str] = {}
    """Where services of other processes are, `HOST:PORT` by name; by default they are here."""
    ready_file: Path | None = None
    metrics_port: int | None = None


async def serve(options: ServeOptions) -> None:
    """Serve until a signal. Raises CannotServe, DynamoError."""
    log, stop = structlog.get_logger(), stop_signal()
    async with AsyncExitStack() as stack:
        tables = await stack.enter_async_context(_tables(options))
        peers = await stack.enter_async_context(Peers(others=options.peers))
        world = Host(Calls(), tables, peers)
        if options.metrics_port is not None:
            stack.enter_context(world.calls.metrics.served(options.host, options.metrics_port))
        server = await start_server(options.services, world, options.host, options.port)
        stack.push_async_callback(server.stop, GRACE_S)
        await stack.enter_async_context(_working(_able(server.running, peers)))
        await stack.enter_async_context(_watched(server, tables))
        with ready_file(options.ready_file, options.host, server.port):
            log.info("serving", host=options.host, port=server.port)
            await stop
        log.info("stopping")


@asynccontextmanager
async def _tables(options: ServeOptions) -> AsyncIterator[Tables]:
    """What the services need; where that is nothing, no cluster is asked."""
    needed = [spec for service in options.services for spec in service.tables]
    if not needed:
        yield Tables(None, {})
        return
    async with connect(options.seeds) as database:
        yield await open_tables(database, needed)


def _able(running: Sequence[Running], peers: Peers) -> list[Running]:
    """Those that have all their peers. Others would take work from processes that can finish it."""
    able = []
    for each in running:
        if missing := peers.missing(*each.service.needs):
            told = f"calls of {each.service.name} fail where they need what is {nowhere(missing)}"
            structlog.get_logger().warning(told)
        else:
            able.append(each)
    return able


@asynccontextmanager
async def _working(running: Sequence[Running]) -> AsyncIterator[None]:
    """What services do beside calls goes on meanwhile."""
    loop = asyncio.get_running_loop()
    tasks = [
        loop.create_task(_work(service, servicer), name=service.name)
        for service, servicer in running
        if service.work is not None
    ]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _work(service: Service, servicer: object) -> None:
    """A defect in one service's work must not end the others; it is begun again, and told."""
    assert service.work is not None, "only those are begun"
    while True:
        try:
            await service.work(servicer)
        except Exception:
            structlog.get_logger().exception("the work failed", service=service.name)
        await asyncio.sleep(PROBE_INTERVAL_S)


@asynccontextmanager
async def _watched(server: ShopServer, tables: Tables) -> AsyncIterator[None]:
    """Health follows the store, from the first look on."""
    serving = await tables.answers(PROBE_TIMEOUT_MS)
    await server.set_serving(serving)
    watch = asyncio.get_running_loop().create_task(_watch(server, tables, serving))
    try:
        yield
    finally:
        watch.cancel()
        await asyncio.wait([watch])


async def _watch(server: ShopServer, tables: Tables, serving: bool) -> None:
    while True:
        await asyncio.sleep(PROBE_INTERVAL_S)
        answers = await tables.answers(PROBE_TIMEOUT_MS)
        if answers is not serving:
            structlog.get_logger().warning("the store", answers=answers)
            await server.set_serving(answers)
        serving = answers
