"""Messages of the nodes' transaction service (dynamo.transactions.service)."""

from typing import NamedTuple

from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import declare


class TransactionRequest(NamedTuple):
    """An encoded request. The service checks the grants for the items that it names."""

    kind: int
    id: int
    deadline_ms: int
    body: bytes


TRANSACTION_REQUEST = declare(
    TransactionRequest, 180, from_clients=True, permission=ANY_USER, expires=True
)


class TransactionResponse(NamedTuple):
    """The encoded reply or, if `error` names a kind of error, its details."""

    kind: int
    id: int
    error: str
    body: bytes


TRANSACTION_RESPONSE = declare(TransactionResponse, 181)
