"""What clients and nodes share for OpenTelemetry traces. Its modules need the extra."""

from importlib.util import find_spec

INSTALL_HINT = "tracing needs OpenTelemetry; pip install 'dynamo-kv[tracing]'"


def is_installed(module: str = "opentelemetry.trace") -> bool:
    """Return whether a module of the `tracing` extra can be imported."""
    try:
        return find_spec(module) is not None
    except ImportError:  # a parent package is missing
        return False
