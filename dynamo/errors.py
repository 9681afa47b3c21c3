"""The error hierarchy, wire codes and gRPC statuses shared by all interfaces.

The core passes errors as `Failure` values; clients and API servers turn them into exceptions.

    at fault    exception            a retry on another node may help
    caller      InvalidRequest       no
    caller      AccessDenied         no
    cluster     Unavailable          yes
    disk        CorruptData          yes
    peer        ProtocolViolation    no
"""

from enum import IntEnum
from itertools import pairwise
from typing import Final, NamedTuple

from dynamo.reasons import Reason, parse_reason, parse_required_stamp


class DynamoError(Exception):
    """The base of all dynamo-kv errors. `kind` is a stable label for scripts."""

    kind = "error"

    def __reduce__(self) -> tuple[object, ...]:
        # The default calls the constructor with `args`, but subclasses take other arguments.
        return _restore_error, (type(self), self.args), self.__dict__


def reraise_interrupt(error: Exception) -> None:
    """Raise a caught error again if it came from a signal handler, and so not from the data.

    A handler is recognized by its arguments: a number, then the interrupted frame, its caller.
    """
    trace = error.__traceback__
    while trace and (trace := trace.tb_next):
        code, values = trace.tb_frame.f_code, trace.tb_frame.f_locals
        count = code.co_argcount + code.co_kwonlyargcount
        arguments = [values.get(name) for name in code.co_varnames[:count]]
        for name in code.co_varnames[count : count + 1]:  # *args, if the function has them
            arguments += values[name] if type(values.get(name)) is tuple else ()
        for number, frame in pairwise(arguments):
            if isinstance(number, int) and frame is not None and frame is trace.tb_frame.f_back:
                raise error
    if type(error).__module__ == "msgspec" and isinstance(cause := error.__cause__, Exception):
        reraise_interrupt(cause)  # msgspec wraps the errors of its hooks


def _restore_error(error_type: type[DynamoError], args: tuple[object, ...]) -> DynamoError:
    error = error_type.__new__(error_type)
    error.args = args
    return error


def _find_handled_error() -> BaseException | None:
    """Return the exception of the enclosing `except` block, if there is one."""
    try:
        raise LookupError
    except LookupError as probe:
        return probe.__context__


class _BadData(DynamoError):
    """An error that may translate a ValueError or the like, but never that of a signal handler."""

    kind = "bad data"

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        caught = _find_handled_error()
        if isinstance(caught, Exception) and (trace := caught.__traceback__) is not None:
            package = trace.tb_frame.f_globals.get("__name__", "").partition(".")[0]
            if package in ("dynamo", "dynamo_client"):  # the application may be handling its own
                reraise_interrupt(caught)


class InvalidRequest(_BadData):
    """The request is invalid; nothing was changed."""

    kind = "invalid request"


class UnknownTable(InvalidRequest):
    """No table has that name or id."""

    kind = "unknown table"


class KeyTooLarge(InvalidRequest):
    """A partition key or sort key is over its limit (1 KiB each), or a partition key is empty."""

    kind = "key too large"


class ValueTooLarge(InvalidRequest):
    """The value, or the record that would hold it, exceeds its size limit."""

    kind = "value too large"


class TooManySiblings(InvalidRequest):
    """The item is at its sibling limit: read it, merge the values, and write with the context."""

    kind = "too many siblings"


class InvalidContext(InvalidRequest):
    """The context is corrupt or belongs to another item or cluster."""

    kind = "invalid context"


class InvalidQuorum(InvalidRequest):
    """R or W is below one or above N."""

    kind = "invalid quorum"


class Unavailable(DynamoError):
    """The cluster could not complete the request. For a write, check `outcome`."""

    kind = "unavailable"

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.sentence())
        self.failure = failure

    @property
    def outcome(self) -> str:
        """`not applied` or `unknown`."""
        return "unknown" if self.failure.unknown else "not applied"


class QuorumNotReached(Unavailable):
    """Fewer replicas answered than needed: `failure` has needed, got, asked and causes."""

    kind = "quorum not reached"


class DeadlineExceeded(Unavailable):
    """The request's timeout expired."""

    kind = "deadline exceeded"


class Overloaded(Unavailable):
    """A node is at a capacity limit; retry after `failure.retry_after_ms`."""

    kind = "overloaded"


class RateLimited(Overloaded):
    """The user or table is over its rate limit; retry after `failure.retry_after_ms`."""

    kind = "rate limited"


class AccessDenied(DynamoError):
    """Authorization refused the request; nothing was changed."""

    kind = "access denied"


class Unauthenticated(AccessDenied):
    """The caller has no valid access key, and no certificate of a known user."""

    kind = "unauthenticated"


class PermissionDenied(AccessDenied):
    """None of the user's roles grants the request."""

    kind = "permission denied"


class CorruptData(_BadData):
    """Stored data failed its checksum or cannot be decoded."""

    kind = "corrupt data"


class StorageFailed(DynamoError):
    """A disk operation failed. After a failed fsync the process must exit."""

    kind = "storage failed"


class ProtocolViolation(_BadData):
    """A peer sent a malformed or unexpected message."""

    kind = "protocol violation"


class IncompatiblePeer(ProtocolViolation):
    """The peer supports none of this side's protocol versions."""

    kind = "incompatible peer"


class WrongCluster(ProtocolViolation):
    """The other side belongs to another cluster."""

    kind = "wrong cluster"


class TlsFailed(ProtocolViolation):
    """A TLS handshake failed, or one side rejected the other's certificate."""

    kind = "tls failed"


class InvalidCertificate(InvalidRequest):
    """One of this side's own certificate, key or CA files cannot be used."""

    kind = "invalid certificate"


class CursorTooOld(InvalidRequest):
    """Changes after the cursor were discarded: take a new cursor and reread the items."""

    kind = "cursor too old"


class Code(IntEnum):
    """A failure's number on the wire; never renumbered."""

    QUORUM_NOT_REACHED = 1
    DEADLINE_EXCEEDED = 2
    OVERLOADED = 3
    INVALID_REQUEST = 4
    UNKNOWN_TABLE = 5
    KEY_TOO_LARGE = 6
    VALUE_TOO_LARGE = 7
    TOO_MANY_SIBLINGS = 8
    INVALID_CONTEXT = 9
    INVALID_QUORUM = 10
    WRONG_RING = 11
    CORRUPT_DATA = 12
    NOT_SERVING = 13
    WRITE_TOO_OLD = 14
    CURSOR_TOO_OLD = 15
    UNAUTHENTICATED = 16
    PERMISSION_DENIED = 17
    RATE_LIMITED = 18


UNREACHABLE: Final = "unreachable"
"""A failure's cause for a node to which the coordinator has no link. Clients compare it."""

PARTIAL_MISS: Final = (
    "too few owners answered to tell that the item is missing; retry when they are back, or call "
    "the table's `get` or `get_and_touch`, whose result says that it is partial"
)
"""The message for a call that cannot report `partial`."""


class Failure(NamedTuple):
    """An error as a value, with the quorum counts of the failed request."""

    code: Code
    message: str = ""
    needed: int = 0
    got: int = 0
    asked: int = 0
    causes: tuple[tuple[str, str], ...] = ()
    """(node, cause) for each replica that failed or did not answer."""
    unknown: bool = False
    """Whether the write may have been applied despite the failure."""
    retry_after_ms: int = 0

    # These are derived because the tuple is sent and stored, and releases reject a longer one.

    @property
    def reason(self) -> Reason | None:
        """The cause, where `code` alone does not say what to do next."""
        return parse_reason(self.message)

    @property
    def required_stamp(self) -> int:
        """The lowest stamp that the item accepts after WRITE_TOO_OLD; 0 if none was named."""
        return parse_required_stamp(self.message)

    def sentence(self) -> str:
        """Format the failure as one line."""
        text = self.message or self.code.name.lower().replace("_", " ")
        if self.needed:
            text += f": needed {self.needed}, got {self.got} of {self.asked} asked"
        if self.causes:
            text += " (" + ", ".join(f"{node}: {cause}" for node, cause in self.causes) + ")"
        return text

    def error(self) -> DynamoError:
        """Return the exception for this failure."""
        kind = ERRORS[self.code]
        return kind(self) if issubclass(kind, Unavailable) else kind(self.sentence())


ERRORS: dict[Code, type[DynamoError]] = {
    Code.QUORUM_NOT_REACHED: QuorumNotReached,
    Code.DEADLINE_EXCEEDED: DeadlineExceeded,
    Code.OVERLOADED: Overloaded,
    Code.INVALID_REQUEST: InvalidRequest,
    Code.UNKNOWN_TABLE: UnknownTable,
    Code.KEY_TOO_LARGE: KeyTooLarge,
    Code.VALUE_TOO_LARGE: ValueTooLarge,
    Code.TOO_MANY_SIBLINGS: TooManySiblings,
    Code.INVALID_CONTEXT: InvalidContext,
    Code.INVALID_QUORUM: InvalidQuorum,
    Code.WRONG_RING: Unavailable,
    Code.CORRUPT_DATA: CorruptData,
    Code.NOT_SERVING: Unavailable,
    Code.WRITE_TOO_OLD: Unavailable,
    Code.CURSOR_TOO_OLD: CursorTooOld,
    Code.UNAUTHENTICATED: Unauthenticated,
    Code.PERMISSION_DENIED: PermissionDenied,
    Code.RATE_LIMITED: RateLimited,
}

GRPC_STATUS: dict[Code, str] = {
    Code.QUORUM_NOT_REACHED: "UNAVAILABLE",
    Code.DEADLINE_EXCEEDED: "DEADLINE_EXCEEDED",
    Code.OVERLOADED: "RESOURCE_EXHAUSTED",
    Code.INVALID_REQUEST: "INVALID_ARGUMENT",
    Code.UNKNOWN_TABLE: "NOT_FOUND",
    Code.KEY_TOO_LARGE: "INVALID_ARGUMENT",
    Code.VALUE_TOO_LARGE: "INVALID_ARGUMENT",
    Code.TOO_MANY_SIBLINGS: "FAILED_PRECONDITION",
    Code.INVALID_CONTEXT: "INVALID_ARGUMENT",
    Code.INVALID_QUORUM: "INVALID_ARGUMENT",
    Code.WRONG_RING: "ABORTED",
    Code.CORRUPT_DATA: "DATA_LOSS",
    Code.NOT_SERVING: "UNAVAILABLE",
    Code.WRITE_TOO_OLD: "ABORTED",
    Code.CURSOR_TOO_OLD: "OUT_OF_RANGE",
    Code.UNAUTHENTICATED: "UNAUTHENTICATED",
    Code.PERMISSION_DENIED: "PERMISSION_DENIED",
    Code.RATE_LIMITED: "RESOURCE_EXHAUSTED",
}
"""Statuses are given by name so that the core does not import grpc."""


class OutcomeUnknown(Unavailable):
    """A write may or may not have been applied; check with `db.outcome(operation_id)`."""

    kind = "outcome unknown"

    def __init__(self, failure: Failure, operation_id: str) -> None:
        super().__init__(failure._replace(unknown=True))
        self.operation_id = operation_id

    def __str__(self) -> str:
        return f"{self.failure.sentence()}; whether the write was applied is unknown"


class Closed(InvalidRequest):
    """The database is not open, or belongs to another process or event loop."""

    kind = "closed"

    def __init__(self, *args: object) -> None:
        """Never raises, because the cleanup after an interrupt builds this error."""
        Exception.__init__(self, *args)


class CannotEncode(InvalidRequest):
    """The table's codec cannot encode the value."""

    kind = "cannot encode"


class CannotDecode(_BadData):
    """A stored value was not written with the table's codec."""

    kind = "cannot decode"
    payload: bytes | None = None
    """The encoded value, if a mapping's `pop` has deleted it."""
