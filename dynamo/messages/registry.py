"""The message registry: one declaration per message, from which parsing and policy are derived.

A message is a NamedTuple whose first field is its kind number, sent as one msgpack array. Kinds
below 10 belong to the link. `parse` checks the number and type of the fields, so a handler never
sees an unexpected shape. Adding a field or a kind requires a new protocol version.

Field types come from the class's annotations. mypyc erases those, so a module that declares
messages must not be compiled; checks on the hot path belong in `validation`, which is.
"""

from collections.abc import Callable
from enum import Enum
from itertools import product
from types import UnionType
from typing import Any, Final, TypeAlias, Union, get_args, get_origin

from dynamo.errors import ProtocolViolation
from dynamo.messages.permissions import Permission
from dynamo.util.build import BUILD
from dynamo.util.tuples import has_types, new_tuple

Message: TypeAlias = tuple[Any, ...]
"""An instance of a declared message class."""


_IS_COMPILED: Final = BUILD == "compiled"


class Recovery(Enum):
    """How a node treats a request while its epoch is unconfirmed after disk loss."""

    SERVE = "serve"
    REFUSE = "refuse"
    SLOPPY_ONLY = "sloppy only"
    """Serve it only if the table is sloppy and the request needs no strict quorum."""


class MessageSpec:
    """The shape of one kind of message and the rules for accepting it; see `declare`."""

    def __init__(
        self,
        message_type: Any,
        check: Callable[[Message], bool] | None,
        from_clients: bool,
        permission: Permission | None,
        epoch_check: bool,
        recovery: Recovery,
        absent: tuple[Any, ...] = (),
        takes_timeout: bool = False,
        expires: bool = False,
    ) -> None:
        fields = [_resolve_types(hint) for hint in message_type.__annotations__.values()]
        self.message_type: type[Message] = message_type
        self.types: tuple[type, ...] = tuple([choices[0] for choices in fields])
        self.alternatives: tuple[type, ...] = tuple([choices[-1] for choices in fields])
        self.shapes: frozenset[tuple[type, ...]] = frozenset(product(*fields))
        """Every valid sequence of types. Uncompiled, a lookup is faster than `has_types`."""
        self.fields: tuple[str, ...] = message_type._fields
        self.has_deadline: bool = "deadline_ms" in message_type._fields
        self.check = check
        self.from_clients = from_clients
        self.permission = permission
        self.epoch_check = epoch_check
        self.recovery = recovery
        self.absent = absent
        self.takes_timeout = takes_timeout or expires
        self.expires = expires
        self.timed_length = len(fields) + 1
        """The length of a message with an appended timeout."""


SPECS: Final[dict[int, MessageSpec]] = {}
"""Every declared message, by kind."""
RETIRED_KINDS: Final = frozenset([23, 24, 25, 47, 48, 136, 550, 551])
"""The kinds of messages that only earlier releases have. They are never reused."""


def declare(
    message_type: Any,
    kind: int,
    *,
    check: Callable[[Message], bool] | None = None,
    from_clients: bool = False,
    permission: Permission | None = None,
    epoch_check: bool = False,
    recovery: Recovery = Recovery.SERVE,
    absent: tuple[Any, ...] = (),
    takes_timeout: bool = False,
    expires: bool = False,
) -> int:
    """Register a NamedTuple as the message of `kind`, and return `kind`.

    A message with a `deadline_ms` field is rejected if it arrives after that deadline.

    Args:
        check: Validates ranges and nested values, once the top-level types are known to match.
        from_clients: Whether clients may send it to a node. Otherwise only members may.
        permission: What a client needs to send it. Without one, authorization refuses everybody.
        epoch_check: Whether to refuse it from a sender that has not seen the latest joint epoch.
        recovery: How to treat it after disk loss (`dynamo.kernel.recovery_guard`).
        absent: The values of the last fields, which a sender may omit.
        takes_timeout: Whether a client may append the ms that it will wait.
            Only the check on arrival sees them (`dynamo.coordination.deadlines`).
        expires: Whether a client appends the ms within which the request must arrive. Set it
            if the handler cannot tell a late copy of a change from a new one.
    """
    name = message_type.__name__
    if kind in SPECS:
        owner = SPECS[kind].message_type.__name__
        raise ValueError(f"kind {kind} belongs to {owner}; choose an unused number for {name}")
    if kind in RETIRED_KINDS:
        raise ValueError(f"kind {kind} is retired; choose an unused number for {name}")
    spec = MessageSpec(
        message_type,
        check,
        from_clients,
        permission,
        epoch_check,
        recovery,
        absent,
        takes_timeout,
        expires,
    )
    header = ["kind"]
    if spec.has_deadline:
        header += ["id", "deadline_ms"]
    elif epoch_check or expires or recovery is not Recovery.SERVE:
        header += ["id"]
    if list(message_type._fields[: len(header)]) != header:
        raise TypeError(f"the fields of {name} must start with {', '.join(header)}")
    SPECS[kind] = spec
    return kind


def parse(raw: tuple[Any, ...]) -> Message:
    """Convert a decoded array to its message class. Raises ProtocolViolation."""
    try:
        spec = SPECS[raw[0]]
    except (KeyError, IndexError, TypeError) as error:
        raise ProtocolViolation(f"unknown message kind {raw[:1]!r}") from error
    if spec.takes_timeout and find_timeout_ms(spec, raw):
        raw = raw[:-1]
    if _IS_COMPILED:
        is_typed = has_types(raw, spec.types, spec.alternatives)
    else:
        is_typed = (*map(type, raw),) in spec.shapes
    if is_typed and (spec.check is None or spec.check(raw)):
        return new_tuple(spec.message_type, raw)
    missing = len(spec.types) - len(raw)
    if 0 < missing <= len(spec.absent):
        return parse(raw + spec.absent[-missing:])
    raise ProtocolViolation(f"malformed {spec.message_type.__name__}")


def find_timeout_ms(spec: MessageSpec, raw: tuple[Any, ...]) -> int:
    """Return the timeout that follows the fields of a message that takes one, or 0."""
    last = raw[-1]
    return last if len(raw) == spec.timed_length and type(last) is int and last > 0 else 0


def _resolve_types(hint: Any) -> list[type]:
    """Return the one or two exact types that a decoded field with this annotation may have."""
    while hasattr(hint, "__supertype__"):  # a NewType
        hint = hint.__supertype__
    origin: Any = get_origin(hint) or hint
    if origin in (Union, UnionType) and len(get_args(hint)) == 2:
        return [_resolve_types(choice)[0] for choice in get_args(hint)]
    if origin not in (int, bool, float, str, bytes, tuple, dict, type(None)):
        raise TypeError(f"a message field cannot be {hint!r}; use a type that msgpack decodes to")
    return [origin]
