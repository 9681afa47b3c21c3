"""Renders a scrape. With 1,000 tables it has over 10,000 samples."""

from collections.abc import Iterable
from typing import NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import CollectorRegistry, Metric

from dynamo.toolkit.process.offload import run_aside


class _Collected(NamedTuple):
    families: list[Metric]

    def collect(self) -> Iterable[Metric]:
        return self.families


async def render_metrics(registry: CollectorRegistry) -> bytes:
    """Read the metrics on the event loop, which owns them, and format them in a thread."""
    return await run_aside(generate_latest, _Collected(list(registry.collect())))
