"""One name for each type of request that a client can send, derived from the registries."""

from typing import get_args

import dynamo.messages.topics  # noqa: F401
from dynamo.messages.admin.commands import ADMIN_ACTIONS
from dynamo.messages.membership import ADMIN_REQUEST
from dynamo.messages.permissions import Access
from dynamo.messages.registry import SPECS, Message, parse
from dynamo.messages.security import POLICY_COMMAND
from dynamo.messages.transactions import TRANSACTION_REQUEST
from dynamo.security.commands import POLICY_ACTIONS
from dynamo.transactions.service.requests import Request
from dynamo.transactions.service.wire import unpack_request

_SUBTYPES = {
    ADMIN_REQUEST: ADMIN_ACTIONS,
    POLICY_COMMAND: POLICY_ACTIONS,
    TRANSACTION_REQUEST: [f"tx.{each.__name__}" for each in get_args(Request)],
}


def list_requests() -> set[str]:
    """Return all names, except those of requests that are declared as reads."""
    return {
        name
        for kind, spec in SPECS.items()
        if spec.from_clients and spec.message_type.__module__.startswith("dynamo.")
        if spec.permission.access is not Access.READ
        for name in _SUBTYPES.get(kind, [spec.message_type.__name__])
    }


def name_request(raw: Message) -> str:
    message = parse(raw)
    if message.kind == TRANSACTION_REQUEST:
        return f"tx.{type(unpack_request(message.body)).__name__}"
    return message.action if message.kind in _SUBTYPES else type(message).__name__
