"""Shop errors. runtime/failures.py maps them to gRPC status codes."""


class ShopError(Exception):
    """Base class. `reason` is a stable, machine-readable code."""

    reason = "INTERNAL"
    unknown = False
    """Whether a write may have been applied despite the error."""
    field = ""
    """The request field at fault, if known."""


class InvalidArgument(ShopError):
    """The caller sent an invalid value in `field`."""

    reason = "INVALID"

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class InvalidPageToken(InvalidArgument):
    def __init__(self) -> None:
        super().__init__("page_token", "invalid page_token; use the last next_page_token")


class NotFound(ShopError):
    """The requested resource does not exist."""

    reason = "NOT_FOUND"


class FailedPrecondition(ShopError):
    """The current state forbids the request; `reason` is a code such as OUT_OF_STOCK."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class UnshownLines(FailedPrecondition):
    """A purchase without a quote would buy other lines than an incomplete cart has shown."""

    def __init__(self) -> None:
        message = "the cart differs from the incomplete one that you saw; read it again"
        super().__init__("PRICE_CHANGED", message)


class CallerDenied(ShopError):
    """In a secured shop, the caller's certificate does not allow this RPC."""

    reason = "CALLER_DENIED"


class InProgress(ShopError):
    """The same request is in progress elsewhere; retry to get its result."""

    reason = "IN_PROGRESS"


class PeerFailed(ShopError):
    """A call to another service failed; `code` is the name of its gRPC status."""

    code = "UNKNOWN"
    retry_after_ms = 0

    def __init__(self, code: str, reason: str, message: str, unknown: bool) -> None:
        super().__init__(message)
        self.code, self.reason, self.unknown = code, reason, unknown


class HandshakeFailed(PeerFailed):
    """A peer accepted the connection but not its TLS settings, or their absence."""


class LimitExceeded(ShopError):
    """A size or count limit was reached; nothing was changed."""

    reason = "FULL"


class Busy(ShopError):
    """The service is overloaded; retry later."""

    reason = "BUSY"


class Degraded(ShopError):
    """The feature is turned off, by staff or because of overload."""

    reason = "DEGRADED"


class CircuitOpen(ShopError):
    """The call was not made, because the peer has stopped responding."""

    reason = "CIRCUIT_OPEN"


class Stopping(ShopError):
    """The process is shutting down; retry on another instance."""

    reason = "STOPPING"


class DeadlineExpired(ShopError):
    """The deadline expired before anything was written."""

    reason = "DEADLINE_EXCEEDED"


class Indeterminate(ShopError):
    """A write started but did not finish in time; it may have been applied."""

    reason = "OUTCOME_UNKNOWN"
    unknown = True


class UnreadableValue(ShopError):
    """A stored value cannot be decoded."""

    reason = "UNREADABLE"


class MalformedRecord(UnreadableValue):
    """A stored value does not have the shape of a `kind`, such as "order"."""

    def __init__(self, kind: str, cause: Exception | None = None) -> None:
        detail = "" if cause is None else f": {cause}"
        super().__init__(
            f"cannot decode the stored {kind}{detail}; check what else writes to its table"
        )


class UnsupportedFormat(UnreadableValue):
    """A newer version of the shop wrote the value."""

    def __init__(self, kind: str, format: object) -> None:
        super().__init__(f"unsupported {kind} format {format!r}; upgrade the shop")


class CannotServe(ShopError):
    """The process cannot start, for example because its port is in use."""
