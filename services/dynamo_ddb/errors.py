"""DynamoDB's error types. Class names and message texts are protocol values that clients match."""

from typing import ClassVar

_VALIDATE = "com.amazon.coral.validate"
_SERVICE = "com.amazon.coral.service"


class DynamoDBError(Exception):
    """An error response. `fields` are further members of its body, such as `Item`."""

    status: ClassVar[int] = 400
    namespace: ClassVar[str] = "com.amazonaws.dynamodb.v20120810"
    message_member: ClassVar[str] = "message"

    def __init__(self, message: str, **fields: object) -> None:
        # A message may quote input with lone surrogates, which no JSON encoder accepts.
        self.message = message.encode(errors="backslashreplace").decode()
        self.fields = fields
        super().__init__(self.message)

    @property
    def code(self) -> str:
        return type(self).__name__

    def to_body(self) -> dict[str, object]:
        """Return the JSON body of the response."""
        kind = f"{self.namespace}#{self.code}"
        return {"__type": kind, self.message_member: self.message, **self.fields}


class ValidationException(DynamoDBError):
    """The request breaks a rule of the API."""

    namespace = _VALIDATE


class SerializationException(DynamoDBError):
    """The body is not JSON, or a member has the wrong JSON type."""

    namespace = _SERVICE
    message_member = "Message"


class UnknownOperationException(DynamoDBError):
    """The target header names no supported operation."""

    namespace = _SERVICE


class ConditionalCheckFailedException(DynamoDBError):
    """The condition of a write is false."""


class DuplicateItemException(DynamoDBError):
    """A PartiQL INSERT names an existing item."""


class ResourceNotFoundException(DynamoDBError):
    """The table, index or stream does not exist."""


class ResourceInUseException(DynamoDBError):
    """The table exists already, or is being changed."""


class LimitExceededException(DynamoDBError):
    """There are too many tables, indexes or concurrent changes."""


class ThrottlingException(DynamoDBError):
    """The cluster is overloaded and applied nothing."""


class TransactionConflictException(DynamoDBError):
    """A pending transaction holds the item."""


class TransactionCanceledException(DynamoDBError):
    """The transaction applied nothing; `CancellationReasons` has one entry for each action."""

    message_member = "Message"


class TransactionInProgressException(DynamoDBError):
    """A transaction with the same client token is still running."""

    message_member = "Message"


class IdempotentParameterMismatchException(DynamoDBError):
    """The client token was used for a different request."""

    message_member = "Message"


class DeniedError(DynamoDBError):
    """A failed authentication or a missing grant. `cause` is its text in the audit log."""

    namespace = _SERVICE

    def __init__(self, message: str, *, cause: str = "") -> None:
        super().__init__(message)
        self.cause = cause or self.message.partition(";")[0]


class MissingAuthenticationTokenException(DeniedError):
    """The request is not signed."""


class IncompleteSignatureException(DeniedError):
    """The `Authorization` header is malformed."""


class InvalidSignatureException(DeniedError):
    """The signature is wrong, expired or has another scope."""


class UnrecognizedClientException(DeniedError):
    """The access key is unknown or revoked."""


class AccessDeniedException(DeniedError):
    """None of the user's roles grants the request."""

    message_member = "Message"


class TableNotFoundException(DynamoDBError):
    """The backup operations' name for a missing table."""


class PolicyNotFoundException(DynamoDBError):
    """The resource has no resource-based policy."""


class ExpiredIteratorException(DynamoDBError):
    """The shard iterator is older than 15 minutes."""


class TrimmedDataAccessException(DynamoDBError):
    """The position in the stream is older than its retention period."""


class ServiceUnavailable(DynamoDBError):
    """The gateway or the cluster cannot serve the request at present, and applied nothing."""

    status = 503


class InternalServerError(DynamoDBError):
    """The gateway or the cluster failed; a write may have been applied."""

    status = 500


def invalid_parameter(problem: str) -> ValidationException:
    """Return a ValidationException with DynamoDB's most common prefix."""
    return ValidationException(f"One or more parameter values were invalid: {problem}")
