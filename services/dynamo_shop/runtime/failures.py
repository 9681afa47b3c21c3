"""Translate errors to and from gRPC statuses with these details:

every error      google.rpc.ErrorInfo: the reason and, for a write, its outcome
with a field     google.rpc.BadRequest: the field
Unavailable      dynamo.v1.FailureInfo: the store's replica counts and causes
Busy and others  google.rpc.RetryInfo: the backoff
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import grpc
import grpc.aio
from google.protobuf.any_pb2 import Any
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.rpc.error_details_pb2 import BadRequest, ErrorInfo, RetryInfo  # type: ignore[import-untyped]
from google.rpc.status_pb2 import Status  # type: ignore[import-untyped]
from grpc import StatusCode
from grpc_status import rpc_status

from dynamo_client import (
    CannotDecode,
    Closed,
    CorruptData,
    DeadlineExceeded,
    DynamoError,
    OutcomeUnknown,
    Overloaded,
    TooManySiblings,
    Unavailable,
    ValueTooLarge,
)
from dynamo_protos import kv_pb2
from dynamo_shop.domain.errors import (
    Busy,
    CallerDenied,
    CircuitOpen,
    DeadlineExpired,
    Degraded,
    FailedPrecondition,
    HandshakeFailed,
    Indeterminate,
    InProgress,
    InvalidArgument,
    LimitExceeded,
    NotFound,
    PeerFailed,
    ShopError,
    Stopping,
    UnreadableValue,
)

STATUS: tuple[tuple[type[Exception], StatusCode], ...] = (
    (InvalidArgument, StatusCode.INVALID_ARGUMENT),
    (NotFound, StatusCode.NOT_FOUND),
    (FailedPrecondition, StatusCode.FAILED_PRECONDITION),
    (CallerDenied, StatusCode.PERMISSION_DENIED),
    (InProgress, StatusCode.ABORTED),
    (LimitExceeded, StatusCode.RESOURCE_EXHAUSTED),
    (Busy, StatusCode.RESOURCE_EXHAUSTED),
    (Stopping, StatusCode.UNAVAILABLE),
    (Degraded, StatusCode.UNAVAILABLE),
    (CircuitOpen, StatusCode.UNAVAILABLE),
    (DeadlineExpired, StatusCode.DEADLINE_EXCEEDED),
    (Indeterminate, StatusCode.DEADLINE_EXCEEDED),
    (UnreadableValue, StatusCode.DATA_LOSS),
    (DeadlineExceeded, StatusCode.DEADLINE_EXCEEDED),
    (Overloaded, StatusCode.RESOURCE_EXHAUSTED),
    (Unavailable, StatusCode.UNAVAILABLE),
    (ValueTooLarge, StatusCode.RESOURCE_EXHAUSTED),
    (TooManySiblings, StatusCode.RESOURCE_EXHAUSTED),
    (Closed, StatusCode.UNAVAILABLE),
    (CannotDecode, StatusCode.DATA_LOSS),
    (CorruptData, StatusCode.DATA_LOSS),
    (DynamoError, StatusCode.INTERNAL),
    (ShopError, StatusCode.INTERNAL),
)
"""The first match wins. The store's InvalidRequest maps to INTERNAL: the service has already
validated the caller's input, so the fault is its own."""

PERMANENT_CODES = ("FAILED_PRECONDITION", "INVALID_ARGUMENT", "NOT_FOUND")
"""Codes that mean the request was not applied and a retry will not help."""

DOMAIN = "shop.v1"
RETRY_AFTER_MS = 50
"""Backoff suggested when the shop itself is overloaded."""
RETRY_SUFFIX = "; repeat the call to be sure"
"""Released services match this suffix to avoid appending it twice; do not reword it."""
MESSAGE_BYTES_MAX = 1024
OPERATION_CHARS_MAX = 4096
"""gRPC rejects trailers above 8 KiB entirely."""
CREDENTIALS_REMEDY = "if the shop is secured, run `dynamo-shop --credentials DIR COMMAND`"

_HANDSHAKE = re.compile(
    r"last error: \w+: ipv[46]:(\S+): .*?"
    r"(?:(handshake failed)|socket closed|reset by peer|failed parsing HTTP/2|an http1\.x server)",
    re.IGNORECASE,
)
"""gRPC reports why it cannot connect only in the text of the status."""


def code_of(error: Exception) -> StatusCode:
    if isinstance(error, OutcomeUnknown):
        late = isinstance(error.failure.error(), DeadlineExceeded)
        return StatusCode.DEADLINE_EXCEEDED if late else StatusCode.UNAVAILABLE
    if isinstance(error, PeerFailed):
        return StatusCode[error.code]
    return next(code for kind, code in STATUS if isinstance(error, kind))


def build_status(error: DynamoError | ShopError, writes: bool) -> grpc.Status:
    """Build the status for `abort_with_status`. `writes` adds the write outcome."""
    message = str(error)
    if _is_outcome_unknown(error) and not message.endswith(RETRY_SUFFIX):
        message += RETRY_SUFFIX
    message = message.encode()[:MESSAGE_BYTES_MAX].decode(errors="ignore")
    details = [_pack(detail) for detail in _build_details(error, writes)]
    status: grpc.Status = rpc_status.to_status(
        Status(code=code_of(error).value[0], message=message, details=details)
    )
    return status


@contextmanager
def after_first_write() -> Iterator[None]:
    """Wrap the steps after an operation's first write, marking failures as outcome unknown.

    The partial write will be completed or rolled back later, so "not applied" would be wrong.
    """
    try:
        yield
    except OutcomeUnknown, InvalidArgument, NotFound, FailedPrecondition:
        raise
    except ShopError as error:
        error.unknown = True
        raise
    except DynamoError as error:
        raise Indeterminate(
            f"the operation started but did not finish: {error}; check its result before retrying"
        ) from error


def _build_details(error: DynamoError | ShopError, writes: bool) -> Iterator[Message]:
    reason = error.reason if isinstance(error, ShopError) else error.kind.upper().replace(" ", "_")
    metadata = (
        {"outcome": "unknown" if _is_outcome_unknown(error) else "not applied"} if writes else {}
    )
    yield ErrorInfo(reason=reason, domain=DOMAIN, metadata=metadata)
    if isinstance(error, InvalidArgument) or (isinstance(error, ShopError) and error.field):
        violation = BadRequest.FieldViolation(field=error.field, description=str(error))
        yield BadRequest(field_violations=[violation])
    wait_ms = RETRY_AFTER_MS if isinstance(error, Busy | InProgress) else 0
    if isinstance(error, Unavailable):
        yield _build_failure_info(error, writes)
        wait_ms = error.failure.retry_after_ms
    if wait_ms:
        wait = Duration()
        wait.FromMilliseconds(wait_ms)
        yield RetryInfo(retry_delay=wait)


def _is_outcome_unknown(error: DynamoError | ShopError) -> bool:
    return error.unknown if isinstance(error, ShopError) else isinstance(error, OutcomeUnknown)


def _build_failure_info(error: Unavailable, writes: bool) -> kv_pb2.FailureInfo:
    failure = error.failure
    outcome: kv_pb2.Outcome.ValueType = kv_pb2.OUTCOME_UNSPECIFIED
    if writes:
        outcome = kv_pb2.OUTCOME_UNKNOWN if failure.unknown else kv_pb2.OUTCOME_NOT_APPLIED
    operation = error.operation_id if isinstance(error, OutcomeUnknown) else ""
    return kv_pb2.FailureInfo(
        code=kv_pb2.FailureCode.ValueType(failure.code),
        kind=error.kind,
        needed=failure.needed,
        got=failure.got,
        asked=failure.asked,
        causes=[kv_pb2.Cause(node=node, cause=cause) for node, cause in failure.causes],
        outcome=outcome,
        operation_id=operation if len(operation) <= OPERATION_CHARS_MAX else "",
        retry_after_ms=failure.retry_after_ms,
    )


def _pack(message: Message) -> Any:
    packed = Any()
    packed.Pack(message)
    return packed


def peer_error(error: grpc.aio.AioRpcError) -> PeerFailed:
    """Convert a peer's status. A missing or ambiguous response leaves the outcome unknown."""
    info, bad_request, retry = ErrorInfo(), BadRequest(), RetryInfo()
    with suppress(ValueError):  # the status code and its details disagree
        status = rpc_status.from_call(error)
        for detail in status.details if status else ():
            detail.Unpack(info)
            detail.Unpack(bad_request)
            detail.Unpack(retry)
    default_outcome = "not applied" if error.code().name in PERMANENT_CODES else "unknown"
    unknown = info.metadata.get("outcome", default_outcome) == "unknown"
    reason = info.reason or error.code().name
    if not info.reason and (problem := _explain_handshake(error.details() or "")):
        return HandshakeFailed(error.code().name, reason, problem, unknown)
    failure = PeerFailed(error.code().name, reason, error.details() or reason, unknown)
    if bad_request.field_violations:
        failure.field = bad_request.field_violations[0].field
    failure.retry_after_ms = retry.retry_delay.ToMilliseconds()
    return failure


def _explain_handshake(details: str) -> str | None:
    match = _HANDSHAKE.search(details)
    if match is None:
        return None
    if match[2]:
        remedy = "give --credentials the directory of this shop, or omit it if it is not secured"
        return f"the TLS handshake with {match[1]} failed; {remedy}"
    return f"{match[1]} closed the connection without a gRPC response; {CREDENTIALS_REMEDY}"
