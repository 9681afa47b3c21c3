"""The declaration of a REST route, and the values that it can take from the caller's identity.

A client can set only the fields that a route lists, so a field added to a .proto file is not
exposed by accident. Mistakes in a declaration raise ValueError at import.
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter, methodcaller
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from google.protobuf.message import Message

from dynamo_shop.gateway.policy import OWNED_ACTIONS
from dynamo_shop.gateway.scope import BODY_BYTES_MAX
from dynamo_shop.runtime.traffic import Traffic
from dynamo_shop.runtime.transport.rpcs import find_rpc

if TYPE_CHECKING:
    from starlette.responses import Response

    from dynamo_shop.gateway.visit import Visit

Binding: TypeAlias = "Callable[[Visit], object]"

USER_ID: Binding = attrgetter("user_id")
"""Empty for a guest."""
VISITOR_ID: Binding = attrgetter("visitor_id")
"""The user id, or an id derived from the guest's cookie."""
CART_ID: Binding = attrgetter("cart_id")
REQUEST_ID: Binding = methodcaller("derive_request_id", required=False)
"""From the Idempotency-Key header, or random without one."""
ADDITION_ID: Binding = methodcaller("derive_addition_id")
IDEMPOTENCY_KEY: Binding = methodcaller("derive_request_id", required=True)

ALL = ("*",)
"""For `accept`: every top-level field that is not bound."""

_IDENTITIES = ("user_id", "cart_id")


class Owner(NamedTuple):
    """The RPC that reads a route's record, given the path parameters, and its owner's field."""

    rpc: str
    field: str = "user_id"


@dataclass(frozen=True, eq=False)
class Route:
    line: str
    """The method and path, such as `GET /api/orders/{order_id}`."""
    rpc: str
    """`FILE.Method`, as in `transport.rpcs`. Empty if `request` and `response` are given."""
    action: str
    """The action in policies.cedar."""
    summary: str
    accept: tuple[str, ...] = ()
    """Fields that the client may set besides the path parameters: in the query for GET and DELETE,
    otherwise in the body. A nested field such as `review.text` is exposed by its last name."""
    bind: Mapping[str, Binding] = field(default_factory=dict)
    """Fields that the gateway sets."""
    owner: Owner | None = None
    hide: tuple[str, ...] = ()
    """Response fields to leave out, such as `reviews.user_id`."""
    lane: str = "browse"
    """The traffic class: `checkout`, `browse` or `search`."""
    cache_s: int = 0
    """How long shared caches may keep the response. Such a route never sees the caller."""
    handler: "Callable[[Visit, Any], Awaitable[Message]] | None" = None
    """Replaces the call of `rpc`."""
    request: type[Message] | None = None
    response: type[Message] | None = None
    peer: str = ""
    """The service's name, if it differs from the .proto file's."""
    respond: "Callable[[Visit, Any], Awaitable[Response]] | None" = None
    """Builds the whole HTTP response from the result, for files that need their own headers."""
    body_bytes_max: int = BODY_BYTES_MAX
    has_raw_body: bool = False
    """The body has another system's format, so only the handler reads it."""

    def __post_init__(self) -> None:
        for problem in self._find_problems():
            raise ValueError(f"{self.line}: {problem}")

    @cached_property
    def method(self) -> str:
        return self.line.split()[0]

    @cached_property
    def path(self) -> str:
        return self.line.split()[1]

    @cached_property
    def traffic(self) -> Traffic:
        return Traffic(self.lane)

    @cached_property
    def request_type(self) -> type[Message]:
        return self.request or find_rpc(self.rpc).request

    @cached_property
    def response_type(self) -> type[Message]:
        return self.response or find_rpc(self.rpc).response

    @cached_property
    def path_names(self) -> list[str]:
        return re.findall(r"{(\w+)}", self.path)

    @property
    def has_body(self) -> bool:
        return self.method not in ("GET", "DELETE")

    @property
    def is_anonymous(self) -> bool:
        """Whether the caller's credentials are ignored."""
        is_public = self.action == "browse" and not self.bind and not self.handler
        return is_public or self.action == "sign_in" or self.cache_s > 0

    @cached_property
    def checks_secret(self) -> bool:
        """Whether it takes a password or a card or recovers an account: the lower limit applies."""
        secrets = {"password", "security_code", "stripe_token"}
        return self.action == "sign_in" or bool(secrets & self.inputs.keys())

    @cached_property
    def inputs(self) -> dict[str, str]:
        """Map each name that a client may send to its field's path."""
        paths = self.accept
        if paths == ALL:
            names = self.request_type.DESCRIPTOR.fields_by_name
            paths = tuple(name for name in names if name not in self.bind)
        by_name = {path.rpartition(".")[2]: path for path in paths}
        return {name: name for name in self.path_names} | by_name

    def _find_problems(self) -> list[str]:
        for path in (*self.inputs.values(), *self.bind):
            find_field(self.request_type, path)
        for path in self.hide:
            find_field(self.response_type, path)
        if self.owner:
            find_field(find_rpc(self.owner.rpc).response, self.owner.field)
        problems = {
            f"only {', '.join(OWNED_ACTIONS)} have an owner, and they need one": (
                bool(self.owner) != (self.action in OWNED_ACTIONS)
            ),
            "only staff may choose a user_id or cart_id; use bind": (
                self.action != "administer" and any(name in self.inputs for name in _IDENTITIES)
            ),
            "only a GET for `browse` without bind may be cached": (
                self.cache_s and (self.method, self.action, self.bind) != ("GET", "browse", {})
            ),
            "a field is both accepted and bound": set(self.inputs.values()) & set(self.bind),
            "unknown lane": self.lane not in tuple(Traffic),
        }
        return [problem for problem, applies in problems.items() if applies]


def find_field(kind: type[Message], path: str) -> Any:
    """Return the descriptor of a field such as `review.text`. Raises ValueError."""
    descriptor: Any = kind.DESCRIPTOR
    for name in path.split("."):
        if descriptor is None or name not in descriptor.fields_by_name:
            raise ValueError(f"{kind.__name__} has no field {path!r}")
        found = descriptor.fields_by_name[name]
        descriptor = found.message_type
    return found
