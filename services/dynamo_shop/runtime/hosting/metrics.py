"""Prometheus metrics of a shop process.

Labels are method names and status codes, never caller input, so their cardinality is fixed and they
cannot leak secrets.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from prometheus_client import CollectorRegistry, Histogram, ProcessCollector, start_http_server

from dynamo_shop.domain.errors import CannotServe

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)
"""Includes the latency targets of carts (50 ms) and checkout (500 ms)."""


class Metrics:
    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        ProcessCollector(registry=self.registry)
        self._calls = Histogram(
            "shop_call_seconds",
            "RPC latency by method and status code.",
            ("method", "code"),
            registry=self.registry,
            buckets=BUCKETS_S,
        )
        self._series: dict[tuple[str, str], Histogram] = {}
        """Saves prometheus_client's label validation and lock on every call."""

    def observe(self, method: str, code: str, seconds: float) -> None:
        if (series := self._series.get((method, code))) is None:
            series = self._series[method, code] = self._calls.labels(method, code)
        series.observe(seconds)

    @contextmanager
    def serve_http(self, host: str, port: int) -> Iterator[int]:
        """Serve /metrics within the context and yield the port. Raises CannotServe."""
        try:
            server, thread = start_http_server(port, host, self.registry)
        except OSError as error:
            message = f"{host}:{port} cannot be used for metrics: {error.strerror}; free the port"
            message += "; change --metrics-port"
            raise CannotServe(message) from error
        try:
            yield server.server_port
        finally:
            server.shutdown()
            server.server_close()
            thread.join()
