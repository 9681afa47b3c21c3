"""Convert between `Failure` values and the exceptions of the API services."""

from dynamo.errors import ERRORS, DynamoError, Failure, Unavailable

_CODES = {error_type: code for code, error_type in ERRORS.items()}


class RequestFailed(DynamoError):
    """A failure with all its details. `operation_id` is None unless the request is a write."""

    def __init__(self, failure: Failure, operation_id: str | None = None) -> None:
        super().__init__(failure.sentence())
        self.failure = failure
        self.operation_id = operation_id


def to_error(failure: Failure) -> DynamoError:
    """Return an exception that keeps the whole failure; it is Unavailable if a retry may help."""
    error = failure.error()
    return error if isinstance(error, Unavailable) else RequestFailed(failure)


def to_failure(error: DynamoError) -> Failure:
    """Return the failure to report. An error type that has no code is a bug and is re-raised."""
    if isinstance(error, Unavailable | RequestFailed):
        return error.failure
    for error_type in type(error).__mro__:
        if error_type in _CODES:
            return Failure(_CODES[error_type], str(error))
    raise error


class ConfirmationNeeded(Exception):
    """A touch found a value that is newer than the request, and extended nothing."""

    def __init__(self, operations: bytes) -> None:
        super().__init__("repeat the touch with this confirmation")
        self.operations = operations
