"""Connections to the instances behind one address, and the choice among them.

Calls go round robin to the instances that report SERVING and answer pings. If none reports SERVING,
as when the store has no quorum, calls go to all of them: they can still answer from their caches.

See design/shop.md#retries-and-balancing.
"""

import json
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, TypeAlias

import grpc
import grpc.aio

from dynamo_shop.runtime.transport.connection_age import build_retry_options

Options: TypeAlias = list[tuple[str, Any]]

PING_MS = 4_000
"""The interval and the timeout of pings, so an unreachable instance is dropped within twice this.
Lowering it closes healthy connections during short network stalls."""

_OPTIONS: Options = [
    # After a long outage, gRPC's default backoff is two minutes.
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.lb_policy_name", "round_robin"),
]
_HEALTH_CHECK = ("grpc.service_config", json.dumps({"healthCheckConfig": {"serviceName": ""}}))


class Backends:
    def __init__(self, dial: Callable[[Options], grpc.aio.Channel], checks_health: bool) -> None:
        """`dial` opens a channel to the address."""
        options = [*_OPTIONS, *build_retry_options()]
        self._healthy: grpc.aio.Channel | None = None
        if checks_health:
            options += [
                ("grpc.keepalive_time_ms", PING_MS),
                ("grpc.keepalive_timeout_ms", PING_MS),
                ("grpc.http2.ping_timeout_ms", PING_MS),
                ("grpc.http2.max_pings_without_data", 0),
            ]
            self._healthy = dial([*options, _HEALTH_CHECK])
        self._all = dial(options)  # connects at its first call

    def unary_unary(self, path: str, **codecs: Any) -> Callable[..., Any]:
        call_any: Callable[..., Any] = self._all.unary_unary(path, **codecs)
        if (healthy := self._healthy) is None:
            return call_any
        call_healthy: Callable[..., Any] = healthy.unary_unary(path, **codecs)

        def call(request: Any, **options: Any) -> Any:
            has_none = healthy.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
            return (call_any if has_none else call_healthy)(request, **options)

        return call

    async def close(self) -> None:
        await self._all.close()
        if self._healthy is not None:
            await self._healthy.close()


def is_one_instance(address: str) -> bool:
    """Return whether the address leaves no choice: a socket file, or an IP address and a port."""
    try:
        ip_address(address.rpartition(":")[0].strip("[]"))
    except ValueError:
        return address.startswith("unix:")
    return True
