"""Assembles a gateway: the listener, the service and the background work."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import structlog

from dynamo.toolkit.process.exposure import check_unauthenticated_listener, is_exposed
from dynamo.toolkit.process.listening import describe_loopback_name, format_address
from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo_client import AccessDenied, Database, DynamoError, InvalidCertificate, InvalidRequest
from dynamo_ddb.auth.authenticator import Authenticator
from dynamo_ddb.auth.callers import Caller
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.clock import following_cluster_time
from dynamo_ddb.health import find_health_problem
from dynamo_ddb.http.cors import CorsPolicy
from dynamo_ddb.http.server import HttpServer
from dynamo_ddb.http.tls import ServerCertificate
from dynamo_ddb.service import Service
from dynamo_ddb.tables.replicas import ReplicaOptions
from dynamo_ddb.workers.roles import Worker

TIMEOUT_MS = 5000
"""For each request to the cluster."""
WATCH_INTERVAL_S = 2.0
"""How often the gateway checks the cluster and its certificate files."""
RESTART_DELAY_S = 5.0


class Listener(NamedTuple):
    """Where and how a gateway listens. Port 0 picks a free one."""

    host: str = "127.0.0.1"
    port: int = 0
    https_cert: Path | None = None
    https_key: Path | None = None
    allows_http: bool = False
    """Whether plain HTTP may be served beyond loopback."""
    cors_origins: tuple[str, ...] = ()
    """The web pages that may call it, such as `http://localhost:3000`."""
    allows_unauthenticated: bool = False
    """Whether a cluster without authorization may be served beyond loopback, also over HTTP."""


class Gateway(NamedTuple):
    endpoint: str
    is_authenticated: bool


@asynccontextmanager
async def running_gateway(
    database: Database,
    listener: Listener,
    replicas: ReplicaOptions | None = None,
    backups: BackupOptions | None = None,
    worker: Worker | None = None,
) -> AsyncIterator[Gateway]:
    """Serve the DynamoDB API on an open connection, and drain on exit.

    `worker` is this process's role, if the gateway has several.
    Raises InvalidRequest for an unsafe listener or a bad option, AccessDenied unless the
    connection's user is an administrator, KeyUnavailable and OSError.
    """
    service = Service(database, replicas, backups)
    service.backups.residency.check_filter()
    identity = await database.security.whoami()
    if identity["authorization"] != "disabled":
        if not Caller("", identity["grants"]).is_unrestricted:
            raise AccessDenied(
                f"a gateway needs admin on `*`, which {identity['user'] or 'an anonymous client'} "
                "lacks; connect with an administrator's certificate or access key"
            )
        service.authenticator = Authenticator(database)
    is_authenticated = service.authenticator is not None
    _check_exposure(listener, is_authenticated=is_authenticated)
    if problem := describe_loopback_name(listener.host):
        reason = f"{problem}; set --host to this machine's IP address or to 0.0.0.0"
        structlog.get_logger().warning("listening on loopback only", reason=reason)
    service.cors = CorsPolicy(listener.cors_origins, is_authenticated=is_authenticated)
    certificate = None
    if listener.https_cert is not None:
        certificate = ServerCertificate(listener.https_cert, listener.https_key)
    service.health_problem = await find_health_problem(database)
    service.worker = worker
    server = HttpServer(service.handle)
    tls = None if certificate is None else certificate.context
    try:
        port = listener.port if worker is None else worker.choose_port(listener.host, listener.port)
        port = await server.start(listener.host, port, tls, is_shared=worker is not None)
    except OSError as error:
        address = format_address(listener.host, listener.port)
        raise OSError(f"cannot listen on {address}: {error}; choose another address") from error
    jobs: tuple[Callable[[], Coroutine[Any, Any, None]], ...] = (
        service.counter.run,
        service.denials.run,
        *service.backups.list_background_work(),
        partial(_watch_health, database, service),
        partial(_watch, database, service, certificate),
        *([] if worker is None else [partial(worker.run, service.metrics.render)]),
    )
    with following_cluster_time(database):
        tasks = [asyncio.create_task(_keep_running(job)) for job in jobs]
        endpoint = f"{'https' if certificate else 'http'}://{format_address(listener.host, port)}"
        try:
            if worker is not None:
                await worker.start(port, service.metrics.render)
            yield Gateway(endpoint, service.authenticator is not None)
        finally:
            await asyncio.gather(server.stop(), *([] if worker is None else [worker.stop()]))
            await cancel_and_wait(*tasks)
            await service.backups.jobs.stop()
            await service.denials.flush()


def _check_exposure(listener: Listener, *, is_authenticated: bool) -> None:
    if not is_authenticated:
        check_unauthenticated_listener(
            listener.host,
            is_allowed=listener.allows_unauthenticated,
            problem="the cluster has no authorization, so any key can read and delete every table",
            remedy="secure the cluster",
        )
    elif listener.allows_unauthenticated:
        raise InvalidRequest(
            "--allow-unauthenticated cannot be used: the cluster has authorization; omit it"
        )
    elif listener.https_cert is None and not listener.allows_http and is_exposed(listener.host):
        raise InvalidRequest(
            f"cannot listen on {listener.host!r} without TLS; pass --https-cert, or --allow-http "
            "behind a proxy that terminates TLS"
        )


async def _watch_health(database: Database, service: Service) -> None:
    while True:
        await asyncio.sleep(WATCH_INTERVAL_S)
        problem = await find_health_problem(database)
        if bool(problem) != bool(service.health_problem):
            log = structlog.get_logger()
            log.warning("cluster availability changed", answers=not problem, why=problem)
        service.health_problem = problem


async def _watch(
    database: Database, service: Service, certificate: ServerCertificate | None
) -> None:
    """Reload the certificate, and require signatures once the cluster turns authorization on."""
    log, certificate_problem = structlog.get_logger(), ""
    while True:
        await asyncio.sleep(WATCH_INTERVAL_S)
        with suppress(DynamoError):
            mode = (await database.security.whoami())["authorization"]
            if mode != "disabled" and service.authenticator is None:
                service.authenticator = Authenticator(database)
        try:
            if certificate is not None:
                certificate.reload()
            certificate_problem = ""
        except InvalidCertificate as error:
            if certificate_problem != str(error):
                log.warning("certificate not reloaded", why=str(error))
            certificate_problem = str(error)


async def _keep_running(job: Callable[[], Coroutine[Any, Any, None]]) -> None:
    while True:
        try:
            await job()
        except Exception:
            structlog.get_logger().exception("background task failed")
        await asyncio.sleep(RESTART_DELAY_S)
