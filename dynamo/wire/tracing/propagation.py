"""Carry a W3C trace context with a native request.

    (TRACED, {"traceparent": …, "tracestate": …}, request)

The envelope is sent only to a node whose Hello has `traces`, which opens it before the core or the
guard sees the request. Other nodes, whatever their release, never get one.
"""

from collections.abc import Mapping
from typing import Final

from opentelemetry.context import Context
from opentelemetry.trace import Span, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from dynamo.errors import ProtocolViolation
from dynamo.messages import batch, kv, query, strong, ttl
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.wire import Link, Message

TRACED: Final = 205
HEADERS: Final = ("traceparent", "tracestate")
HEADER_CHARS_MAX: Final = 512
"""A longer header is ignored, as the W3C specification allows."""

TRACED_KINDS: Final = frozenset(
    {
        *kv.PUTS,
        kv.GET,
        kv.OUTCOME_REQUEST,
        kv.REPLICA_PUT,
        kv.REPLICA_GET,
        kv.HINT_PUT,
        batch.BATCH_PUT,
        batch.BATCH_GET,
        batch.REPLICA_PUTS,
        batch.REPLICA_GETS,
        query.QUERY,
        query.QUERY_KEYS,
        query.REPLICA_QUERY,
        query.REGISTER_QUERY,
        query.HINT_QUERY,
        REGISTER_GETS,
        strong.STRONG_PUT,
        strong.STRONG_GET,
        strong.STRONG_COUNT,
        strong.STRONG_INCREMENT,
        strong.STRONG_POP,
        strong.STRONG_EXPIRE,
        strong.STRONG_TOUCH,
        ttl.TOUCH,
        ttl.GET_AND_TOUCH,
        strong.PREPARE_REQUEST,
        strong.ACCEPT_REQUEST,
        strong.RESERVE_PREPARE,
        strong.RESERVE_ACCEPT,
        strong.JOINER_ACCEPT,
        strong.ACCEPTOR_STATE_REQUEST,
    }
)
"""The requests on the path of a read or write. Each has its id in the second field."""

_PROPAGATOR: Final = TraceContextTextMapPropagator()


def write_headers(span: Span) -> dict[str, str]:
    """Return the headers that make `span` the parent of a request."""
    headers: dict[str, str] = {}
    _PROPAGATOR.inject(headers, set_span_in_context(span))
    return headers


def read_headers(headers: Mapping[str, object]) -> Context:
    """Return the caller's context, which is empty if its headers are missing or invalid."""
    usable = {
        name: value
        for name in HEADERS
        if isinstance(value := headers.get(name), str) and len(value) <= HEADER_CHARS_MAX
    }
    return _PROPAGATOR.extract(usable, Context())


def accepts_envelopes(link: Link | None) -> bool:
    """Return whether the node at the other end traces."""
    return link is not None and link.their_hello is not None and link.their_hello.traces


def open_envelope(envelope: Message) -> tuple[Context, Message]:
    """Return the parent context and the request. Raises ProtocolViolation."""
    match envelope:
        case (_, dict(headers), (int(kind), int(), *_) as request) if kind in TRACED_KINDS:
            return read_headers(headers), tuple(request)
    raise ProtocolViolation("malformed trace envelope")
