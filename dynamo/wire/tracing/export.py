"""Build a process's tracer provider from the standard `OTEL_` variables.

Invariant: each such variable that is set is either honoured or named in a warning. A warning never
shows a value, because some hold credentials. An empty variable counts as unset.
"""

import os
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

import structlog

from dynamo.wire.tracing import describe_missing_extra, is_installed

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SpanExporter

EXPORT_TIMEOUT_MS = 3000
"""The default time for one export with its retries. A dead collector delays shutdown this long."""
SECONDS_BELOW = 100
"""The specification has timeouts in ms, the Python SDK in seconds. Smaller ones are seconds."""

_OTLP = ("OTEL_EXPORTER_OTLP_TRACES_", "OTEL_EXPORTER_OTLP_")
"""The prefixes of the exporter's settings, by precedence."""
_SESSION_PROVIDERS = (
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER",
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_TRACES_CREDENTIAL_PROVIDER",
)
"""These name a plugin that supplies the exporter's HTTP session."""
_SAMPLERS = ("always_on", "always_off", "traceidratio")
_CHOICES = {
    "OTEL_SDK_DISABLED": ("true", "false"),
    "OTEL_TRACES_EXPORTER": ("otlp", "console", "none"),
    "OTEL_TRACES_SAMPLER": (*_SAMPLERS, *(f"parentbased_{each}" for each in _SAMPLERS)),
    "OTEL_PROPAGATORS": ("tracecontext",),
    "OTEL_METRICS_EXPORTER": ("none",),
    "OTEL_LOGS_EXPORTER": ("none",),
    **{f"{prefix}PROTOCOL": ("http/protobuf", "grpc") for prefix in _OTLP},
    **{f"{prefix}COMPRESSION": ("gzip", "deflate", "none") for prefix in _OTLP},
    **{f"{prefix}INSECURE": ("true", "false") for prefix in _OTLP},
}
_HONOURED = {
    "OTEL_SERVICE_NAME",
    "OTEL_RESOURCE_ATTRIBUTES",
    "OTEL_EXPERIMENTAL_RESOURCE_DETECTORS",
    "OTEL_TRACES_SAMPLER_ARG",
    *(f"OTEL_BSP_{end}" for end in ("SCHEDULE_DELAY", "EXPORT_TIMEOUT")),
    *(f"OTEL_BSP_MAX_{what}_SIZE" for what in ("QUEUE", "EXPORT_BATCH")),
    *(f"OTEL_{of}ATTRIBUTE_COUNT_LIMIT" for of in ("", "SPAN_", "EVENT_", "LINK_")),
    *(f"OTEL_{of}ATTRIBUTE_VALUE_LENGTH_LIMIT" for of in ("", "SPAN_")),
    *(f"OTEL_SPAN_{what}_COUNT_LIMIT" for what in ("EVENT", "LINK")),
    *(prefix + end for prefix in _OTLP for end in ("ENDPOINT", "HEADERS", "TIMEOUT")),
    *(prefix + end for prefix in _OTLP for end in ("CERTIFICATE", "CLIENT_CERTIFICATE")),
    *(f"{prefix}CLIENT_KEY" for prefix in _OTLP),
}


class CannotExport(Exception):
    """A package is missing, or the SDK has refused a variable."""


def is_export_requested() -> bool:
    """Return whether the variables name an endpoint or an exporter."""
    return bool(_find_otlp("ENDPOINT") or set(_read_list("OTEL_TRACES_EXPORTER")) - {"none"})


def build_provider(resource: Mapping[str, str]) -> "TracerProvider | None":
    """Return None if OTEL_SDK_DISABLED is true. Raises CannotExport.

    The variables override the attributes in `resource`.
    """
    if _read("OTEL_SDK_DISABLED") == "true":
        return None
    if not is_installed("opentelemetry.exporter.otlp.proto.http"):
        raise CannotExport(describe_missing_extra())
    from opentelemetry.sdk.resources import OTELResourceDetector, Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor

    _warn_of_unsupported()
    try:
        described = Resource.create(resource).merge(OTELResourceDetector().detect())
        provider = TracerProvider(resource=described)
        for exporter in _build_exporters():
            provider.add_span_processor(BatchSpanProcessor(exporter))
    except (ValueError, OSError) as error:
        raise CannotExport(f"tracing cannot start: {error}; check the OTEL_ variables") from None
    return provider


def _build_exporters() -> Iterator["SpanExporter"]:
    from opentelemetry.sdk.trace.export import ConsoleSpanExporter

    supported = _CHOICES["OTEL_TRACES_EXPORTER"]
    names = {name for name in _read_list("OTEL_TRACES_EXPORTER") if name in supported} or {"otlp"}
    if "console" in names:
        yield ConsoleSpanExporter()
    if "otlp" not in names:
        return
    if _read(protocol := _find_otlp("PROTOCOL")) != "grpc":
        from opentelemetry.exporter.otlp.proto.http import trace_exporter as over_http

        from dynamo.wire.tracing.https import ExportSession

        session = None if any(map(_read, _SESSION_PROVIDERS)) else ExportSession()
        yield over_http.OTLPSpanExporter(timeout=_read_timeout_ms() / 1000, session=session)
    elif is_installed("opentelemetry.exporter.otlp.proto.grpc"):
        from opentelemetry.exporter.otlp.proto.grpc import trace_exporter as over_grpc

        yield over_grpc.OTLPSpanExporter(timeout=_read_timeout_ms() / 1000)
    else:
        _warn(protocol, "no spans are exported; pip install opentelemetry-exporter-otlp-proto-grpc")


def _read_timeout_ms() -> float:
    """The SDK ignores the batch processor's timeout, so it limits the exporter's instead."""
    name = _find_otlp("TIMEOUT")
    timeout_ms = _read_positive(name) or EXPORT_TIMEOUT_MS
    if timeout_ms < SECONDS_BELOW:
        _warn(name, f"a value below {SECONDS_BELOW} is read as seconds; use milliseconds")
        timeout_ms *= 1000
    return min(timeout_ms, _read_positive("OTEL_BSP_EXPORT_TIMEOUT") or timeout_ms)


def _warn_of_unsupported() -> None:
    for name in sorted(os.environ):
        # The SDK reads its own OTEL_PYTHON_ variables.
        if not name.startswith("OTEL_") or name.startswith("OTEL_PYTHON_") or not _read(name):
            continue
        if name in _CHOICES:
            is_list = name in ("OTEL_TRACES_EXPORTER", "OTEL_PROPAGATORS")
            if not set(_read_list(name) if is_list else [_read(name)]) <= set(_CHOICES[name]):
                _warn(name, f"values other than {', '.join(_CHOICES[name])} are ignored")
        elif name not in _HONOURED:
            _warn(name, "it is ignored")
    if _read("OTEL_TRACES_SAMPLER").endswith("traceidratio"):
        ratio = _read_number("OTEL_TRACES_SAMPLER_ARG")
        if ratio is None or not 0 <= ratio <= 1:
            _warn("OTEL_TRACES_SAMPLER_ARG", "every trace is sampled; set a ratio from 0 to 1")


def _find_otlp(setting: str) -> str:
    """Return the name of the variable that decides an exporter's setting, or "" if none is set."""
    return next((prefix + setting for prefix in _OTLP if _read(prefix + setting)), "")


def _read(name: str) -> str:
    return os.environ.get(name, "").strip().lower()


def _read_list(name: str) -> list[str]:
    return [each.strip() for each in _read(name).split(",") if each.strip()]


def _read_number(name: str) -> float | None:
    try:
        return float(_read(name))
    except ValueError:
        return None


def _read_positive(name: str) -> float | None:
    number = _read_number(name)
    if number is not None and 0 < number < 2**31:
        return number
    if _read(name):
        _warn(name, "it is ignored; set a positive number of milliseconds")
    return None


def _warn(variable: str, effect: str) -> None:
    # The log limits the rate of each text, so the name is part of the text.
    structlog.get_logger().warning(f"unsupported setting of {variable}", effect=effect)
