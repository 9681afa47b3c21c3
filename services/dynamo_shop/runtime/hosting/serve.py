"""Run services in one process until SIGTERM or Ctrl-C, then drain.

Health is NOT_SERVING while the store lacks a read quorum, so a load balancer can prefer another
process. Calls are still accepted, and browsing and carts work on one replica. A region that is cut
off from the others stays SERVING.

Services remember log positions and cache records. After a restore those would be ahead of the
store, so all services are then built again.
"""

import asyncio
import gc
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeAlias

import structlog

from dynamo.toolkit.process.exposure import check_unauthenticated_listener
from dynamo.toolkit.process.signals import stop_signal
from dynamo_client import AccessDenied, Unavailable
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.flags import Flags, follow_config, refresh_config
from dynamo_shop.runtime.hosting.process import ready_file
from dynamo_shop.runtime.hosting.server import ServerSecurity, ShopServer, start_server
from dynamo_shop.runtime.peers import Peers, missing_peers_error
from dynamo_shop.runtime.service import RunningService, Service, ServiceHost
from dynamo_shop.security.access import AccessPolicy
from dynamo_shop.security.credentials import Credentials, connect_store
from dynamo_shop.store.isolation import Isolation
from dynamo_shop.store.tables import KEYS, Tables, open_tables
from dynamo_shop.util.priority import FOREGROUND

GRACE_S = 10.0
"""Time for in-flight calls at shutdown. Raising it can delay the exit."""
PROBE_INTERVAL_S, PROBE_TIMEOUT_MS = 1.0, 1000
SERVING_PROBE_INTERVAL_S = 2.0
"""While the store answers. Raising it reports an outage later; lowering it costs idle CPU time."""

Work: TypeAlias = Callable[[], Awaitable[None]]


class ServeOptions(NamedTuple):
    services: Sequence[Service]
    seeds: str
    host: str
    port: int
    peers: Mapping[str, str] = {}
    """`HOST:PORT` by service name; other services are expected in this process."""
    ready_file: Path | None = None
    metrics_port: int | None = None
    regions: Sequence[str] = ()
    """The store's regions in failover order; by default the client chooses."""


async def run_services(options: ServeOptions, *, allows_unauthenticated: bool = False) -> None:
    """Serve until a signal. Raises CannotServe, DynamoError.

    Without credentials, listening beyond loopback needs `allows_unauthenticated`.
    """
    if Credentials.from_environment() is None:
        check_unauthenticated_listener(
            options.host,
            is_allowed=allows_unauthenticated,
            problem="the shop has no credentials, so anyone who reaches it can make every call",
            remedy="pass --credentials (see `dynamo-shop credentials --help`)",
        )
    log, stop = structlog.get_logger(), stop_signal()
    names = [service.name for service in options.services]
    with tracing.configure(names[0] if len(names) == 1 else "shop"):
        options = options._replace(port=await _serve_until_restore(options, stop))
        while not stop.done():
            gc.collect()  # the old services hold locks, such as that of the search index
            try:
                await _serve_until_restore(options, stop)
            except (Unavailable, AccessDenied) as error:
                log.warning("waiting for the restore to finish", reason=str(error))
                await asyncio.wait([stop], timeout=PROBE_INTERVAL_S)


async def _serve_until_restore(options: ServeOptions, stop: asyncio.Future[None]) -> int:
    """Serve until a signal, or until the store is restored from a backup. Return the port."""
    log = structlog.get_logger()
    async with AsyncExitStack() as stack:
        tables, security = await _open_store(options, stack)
        calls = Calls()
        flags = Flags(calls.load)
        watched = list(security.tables.values()) if security else [tables]
        restored = asyncio.create_task(_wait_for_restore(watched, flags))
        stack.callback(restored.cancel)
        peers = await stack.enter_async_context(
            Peers(others=options.peers, caller=options.services[0].name)
        )
        service_host = ServiceHost(calls, tables, peers, flags=flags)
        if options.metrics_port is not None:
            stack.enter_context(
                service_host.calls.metrics.serve_http(options.host, options.metrics_port)
            )
        server = await start_server(
            options.services, service_host, options.host, options.port, security
        )
        stack.push_async_callback(lambda: server.stop(0.0 if restored.done() else GRACE_S))
        await refresh_config(service_host.flags, peers)
        work: dict[str, Work] = {
            "load": calls.load.run,
            "flags": partial(follow_config, service_host.flags, peers),
            **_select_work(server.running, peers),
        }
        FOREGROUND.set(calls.foreground)
        await stack.enter_async_context(run_background_tasks(work))
        await stack.enter_async_context(_monitor_health(server, tables))
        with ready_file(options.ready_file, options.host, server.port):
            log.info("serving", host=options.host, port=server.port)
            await asyncio.wait([stop, restored], return_when=asyncio.FIRST_COMPLETED)
        log.info("stopping" if stop.done() else "the store is being restored; starting again")
    return server.port


async def _wait_for_restore(watched: Sequence[Tables], flags: Flags) -> None:
    tasks: list[asyncio.Task[object]] = [asyncio.create_task(flags.outdated.wait())]
    tasks += [asyncio.create_task(each.wait_for_restore()) for each in watched]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()


@asynccontextmanager
async def _connect_tables(
    options: ServeOptions, services: Sequence[Service], isolation: Isolation, owner: str = ""
) -> AsyncIterator[Tables]:
    """Open the services' tables, connecting to the cluster only if there are any."""
    needed = [spec for service in services for spec in service.tables]
    if not needed:
        yield Tables(None, {})
        return
    async with connect_store(options.seeds, owner, options.regions) as database:
        tables = await open_tables(database, needed, owner, isolation)
        if remote := tables.list_remote():
            structlog.get_logger().warning(
                "tables have no replicas in this region, which cannot use them when it is cut off; "
                "run `dynamo-shop move-tables`",
                region=database.region,
                tables=remote,
            )
        yield tables


async def _open_store(
    options: ServeOptions, stack: AsyncExitStack
) -> tuple[Tables, ServerSecurity | None]:
    """Return the tables to probe for health and, in a secured shop, each service's own."""
    services, credentials = options.services, Credentials.from_environment()
    isolation = Isolation()
    if credentials is None:
        return await stack.enter_async_context(_connect_tables(options, services, isolation)), None
    tls = credentials.build_server_tls([each.name for each in services])
    tables = {
        each.name: await stack.enter_async_context(
            _connect_tables(options, [each], isolation, each.name)
        )
        for each in services
    }
    strictest = max(services, key=_rank_consistency)
    policy = AccessPolicy(services)
    return tables[strictest.name], ServerSecurity(tls, policy.check, tables)


def _rank_consistency(service: Service) -> int:
    """Return 2 for a service with a strong table, 1 for one with other tables, else 0."""
    rules = {spec.conflict_rule for spec in service.tables if spec != KEYS}
    return 2 if "strong" in rules else int(bool(rules))


def _select_work(running: Sequence[RunningService], peers: Peers) -> dict[str, Work]:
    """Select the background tasks of services that have all their peers. The others must not claim
    work that they cannot finish."""
    runnable: dict[str, Work] = {}
    for each in running:
        if missing := peers.missing(*each.service.needs):
            message = f"{each.service.name} needs services that are {missing_peers_error(missing)}"
            structlog.get_logger().warning(message)
        elif each.service.work is not None:
            runnable[each.service.name] = partial(each.service.work, each.servicer)
    return runnable


@asynccontextmanager
async def run_background_tasks(work: Mapping[str, Work]) -> AsyncIterator[None]:
    """Run the named tasks within the context."""
    loop = asyncio.get_running_loop()
    tasks = [
        loop.create_task(_run_with_restarts(name, run), name=name) for name, run in work.items()
    ]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _run_with_restarts(name: str, run: Work) -> None:
    """Log and restart a failed background task, so that it cannot stop other services."""
    while True:
        try:
            await run()
        except Exception:
            structlog.get_logger().exception("background task failed", service=name)
        await asyncio.sleep(PROBE_INTERVAL_S)


@asynccontextmanager
async def _monitor_health(server: ShopServer, tables: Tables) -> AsyncIterator[None]:
    """Probe the store now and periodically, and report the result as gRPC health."""
    serving = await tables.is_available(PROBE_TIMEOUT_MS)
    await server.set_serving(serving)
    watch = asyncio.get_running_loop().create_task(_probe_store(server, tables, serving))
    try:
        yield
    finally:
        watch.cancel()
        await asyncio.wait([watch])


async def _probe_store(server: ShopServer, tables: Tables, serving: bool) -> None:
    while True:
        await asyncio.sleep(SERVING_PROBE_INTERVAL_S if serving else PROBE_INTERVAL_S)
        available = await tables.is_available(PROBE_TIMEOUT_MS)
        if available is not serving:
            structlog.get_logger().warning("store availability changed", answers=available)
            await server.set_serving(available)
        serving = available
