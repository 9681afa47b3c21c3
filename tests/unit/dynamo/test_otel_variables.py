"""Each standard OpenTelemetry variable is honoured, or named in a warning."""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from structlog.testing import capture_logs

from dynamo.wire.tracing.export import CannotExport, build_provider, is_export_requested


class HttpExporter(InMemorySpanExporter):
    """Stands in for the OTLP/HTTP exporter."""

    timeout_s = 0.0

    def configure(self, timeout: float, session: object = None) -> HttpExporter:
        self.timeout_s = timeout
        return self

    def shutdown(self) -> None:
        """Keep recording for the next provider."""


Trace = Callable[..., list[str]]


@pytest.fixture
def http(monkeypatch: pytest.MonkeyPatch) -> HttpExporter:
    monkeypatch.setattr(trace_exporter, "OTLPSpanExporter", (exporter := HttpExporter()).configure)
    return exporter


@pytest.fixture
def trace(monkeypatch: pytest.MonkeyPatch, http: HttpExporter) -> Trace:
    """Records one span under the given variables, and returns those that warnings name."""

    def record(**variables: str) -> list[str]:
        for name in [name for name in os.environ if name.startswith("OTEL_")]:
            monkeypatch.delenv(name)
        for name, value in variables.items():
            monkeypatch.setenv(f"OTEL_{name}", value)
        with capture_logs() as logs:
            provider = build_provider({"service.name": "default", "service.namespace": "kept"})
        if provider is not None:
            provider.get_tracer("test").start_span("work").end()
            provider.shutdown()
        assert "secret" not in str(logs)
        return [each["event"].partition(" OTEL_")[2] for each in logs]

    return record


@pytest.mark.parametrize(
    ("variables", "spans"),
    [
        ({}, 1),
        ({"SDK_DISABLED": "TRUE"}, 0),
        ({"SDK_DISABLED": "false", "TRACES_EXPORTER": "", "PROPAGATORS": "tracecontext"}, 1),
        ({"TRACES_EXPORTER": "None"}, 0),
        ({"TRACES_EXPORTER": "console"}, 0),
        ({"TRACES_EXPORTER": "console, otlp", "METRICS_EXPORTER": "none"}, 1),
        ({"TRACES_SAMPLER": "always_off"}, 0),
        ({"TRACES_SAMPLER": "parentbased_traceidratio", "TRACES_SAMPLER_ARG": "0"}, 0),
        ({"EXPORTER_OTLP_PROTOCOL": "grpc", "EXPORTER_OTLP_TRACES_PROTOCOL": "http/protobuf"}, 1),
    ],
)
def test_what_is_exported(
    trace: Trace, http: HttpExporter, variables: dict[str, str], spans: int
) -> None:
    assert trace(**variables) == []
    assert len(http.get_finished_spans()) == spans


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SDK_DISABLED", "1"),
        ("TRACES_EXPORTER", "zipkin"),
        ("EXPORTER_OTLP_PROTOCOL", "http/json"),
        ("EXPORTER_OTLP_COMPRESSION", "zstd"),
        ("EXPORTER_OTLP_TIMEOUT", "5s"),
        ("EXPORTER_OTLP_METRICS_HEADERS", "key=secret"),
        ("TRACES_SAMPLER", "xray"),
        ("PROPAGATORS", "tracecontext,b3"),
        ("LOGS_EXPORTER", "otlp"),
        ("CONFIG_FILE", "otel.yaml"),
    ],
)
def test_an_unsupported_setting_is_named_and_ignored(
    trace: Trace, http: HttpExporter, name: str, value: str
) -> None:
    assert trace(**{name: value}) == [name]
    assert len(http.get_finished_spans()) == 1


def test_timeouts_are_milliseconds(trace: Trace, http: HttpExporter) -> None:
    assert (trace(EXPORTER_OTLP_TIMEOUT="10000"), http.timeout_s) == ([], 10)
    assert (trace(BSP_EXPORT_TIMEOUT="500"), http.timeout_s) == ([], 0.5)
    assert (trace(EXPORTER_OTLP_TIMEOUT="5"), http.timeout_s) == (["EXPORTER_OTLP_TIMEOUT"], 5)


def test_the_variables_override_the_resource(trace: Trace, http: HttpExporter) -> None:
    trace(RESOURCE_ATTRIBUTES="service.name=listed,zone=a")
    trace(RESOURCE_ATTRIBUTES="service.name=listed,zone=b", SERVICE_NAME="named")
    keys = ("service.name", "service.namespace", "zone")
    found = [[span.resource.attributes[key] for key in keys] for span in http.get_finished_spans()]
    assert found == [["listed", "kept", "a"], ["named", "kept", "b"]]


def test_a_setting_that_the_sdk_refuses_is_an_error(trace: Trace) -> None:
    with pytest.raises(CannotExport, match="max_queue_size"):
        trace(BSP_MAX_QUEUE_SIZE="-1")


def test_an_endpoint_or_an_exporter_requests_tracing(trace: Trace) -> None:
    for name, value, is_requested in (
        ("SERVICE_NAME", "a", False),
        ("TRACES_EXPORTER", "none", False),
        ("TRACES_EXPORTER", "otlp", True),
        ("EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:1", True),
    ):
        trace(**{name: value})
        assert is_export_requested() == is_requested


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self) -> None:
        self.exports: list[tuple[str, str]] = []
        self.endpoint = ""

    def Export(self, request: Any, context: Any) -> Any:
        span = request.resource_spans[0].scope_spans[0].spans[0]
        self.exports.append((span.name, dict(context.invocation_metadata())["key"]))
        return trace_service_pb2.ExportTraceServiceResponse()


@pytest.fixture
def collector() -> Iterator[Collector]:
    with ThreadPoolExecutor(1) as threads:
        server, collector = grpc.server(threads), Collector()
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(collector, server)
        collector.endpoint = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        yield collector
        server.stop(0).wait()


@pytest.mark.slow
def test_spans_are_exported_over_grpc(trace: Trace, collector: Collector) -> None:
    assert not trace(
        EXPORTER_OTLP_PROTOCOL="grpc",
        EXPORTER_OTLP_ENDPOINT=collector.endpoint,
        EXPORTER_OTLP_HEADERS="key=secret",
        EXPORTER_OTLP_TIMEOUT="30000",
    )
    assert collector.exports == [("work", "secret")]
