"""What a process of the shop tells Prometheus: its calls, by method and status.

Labels are names of methods and of codes. Nothing that a caller says becomes one, so there is a
fixed number of them, and none holds a secret.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from prometheus_client import CollectorRegistry, Histogram, ProcessCollector, start_http_server

from dynamo_shop.domain.errors import CannotServe

BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)
"""What carts and checkouts promise, 50 and 500 ms, are borders."""


class Metrics:
    """Of one server."""

    def __init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        self._calls = Histogram(
            "shop_call_seconds",
            "How long calls took, by method and by the status with which they ended.",
            ("method", "code"),
            registry=self._registry,
            buckets=BUCKETS_S,
        )

    def ended(self, method: str, code: str, seconds: float) -> None:
        """One call more."""
        self._calls.labels(method, code).observe(seconds)

    @contextmanager
    def served(self, host: str, port: int) -> Iterator[int]:
        """Over HTTP meanwhile; at which port. Raises CannotServe."""
        try:
            server, thread = start_http_server(port, host, self._registry)
        except OSError as error:
            told = f"{host}:{port} cannot be used for metrics: {error.strerror}"
            raise CannotServe(told) from error
        try:
            yield server.server_port
        finally:
            server.shutdown()
            server.server_close()
            thread.join()
