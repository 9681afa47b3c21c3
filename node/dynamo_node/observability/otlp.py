"""Export a node's spans over OTLP/HTTP. The standard `OTEL_*` variables configure it."""

import os

from dynamo.tracing import INSTALL_HINT, is_installed
from dynamo_node.runtime.directory import CannotStart

EXPORT_TIMEOUT_S = 3.0
"""The default time for one export with its retries. A dead collector delays shutdown this long."""


def start_exporting(cluster: str, node: str) -> None:
    """Install the global tracer provider, which flushes at exit. Raises CannotStart."""
    if not is_installed("opentelemetry.exporter.otlp.proto.http"):
        raise CannotStart(INSTALL_HINT)
    from opentelemetry import trace
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    names = {
        "service.name": "dynamo-node",
        "service.namespace": cluster,
        "service.instance.id": node,
    }
    resource = Resource.create(names).merge(OTELResourceDetector().detect())
    has_timeout = {"OTEL_EXPORTER_OTLP_TIMEOUT", "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT"} & {
        *os.environ
    }
    try:
        provider = TracerProvider(resource=resource)
        exporter = OTLPSpanExporter(timeout=None if has_timeout else EXPORT_TIMEOUT_S)
        provider.add_span_processor(BatchSpanProcessor(exporter))
    except ValueError as error:
        raise CannotStart(f"tracing cannot start: {error}; check the OTEL_ variables") from None
    trace.set_tracer_provider(provider)
