"""The guard's hot path: allow reads and writes of granted keys without parsing them.

Invariant: a well-formed message that passes here would also pass `authorize`. Anything else takes
the guard's full check. A field of the wrong type may pass here, but not the kernel's parser.
"""

from collections.abc import Iterable
from typing import Any, Final

from dynamo.config import TableConfig
from dynamo.messages.permissions import Access, Scope
from dynamo.messages.registry import SPECS
from dynamo.model.keys import escape_key
from dynamo.security.authorization import TABLE_BYTES
from dynamo.security.principals import Principal

_KEY_START: Final[int] = TABLE_BYTES.stop
_FIELDS: Final = {
    Scope.ITEM: "table",
    Scope.BATCH: "table",
    Scope.STORED_KEY: "key",
    Scope.STORED_KEYS: "keys",
}


class Shortcut:
    """The check of one kind of message."""

    __slots__ = ("field", "has_item_keys", "is_plural", "prefixes")

    def __init__(self, scope: Scope, field: int, prefixes: dict[Any, Any]) -> None:
        self.field = field
        """The position of the item keys, or of the table, which the partition keys follow."""
        self.has_item_keys: bool = scope in (Scope.STORED_KEY, Scope.STORED_KEYS)
        self.is_plural: bool = scope in (Scope.BATCH, Scope.STORED_KEYS)
        self.prefixes = prefixes
        """The granted prefixes by table id, both as a number and as it appears in item keys."""


def find_shortcuts(principal: Principal, tables: Iterable[TableConfig]) -> dict[int, Shortcut]:
    """Return the shortcuts by message kind, for tables that have no rate limit."""
    granted: dict[Access, dict[Any, Any]] = {access: {} for access in Access}
    for table in tables:
        for access, by_id in granted.items():
            if prefixes := principal.prefixes(table.name, access):
                by_id[table.id] = by_id[table.id.to_bytes(4)] = prefixes
    shortcuts = {}
    for kind, spec in SPECS.items():
        permission = spec.permission
        if permission is not None and permission.scope in _FIELDS and not permission.is_audited:
            field = spec.fields.index(_FIELDS[permission.scope])
            if permission.scope is not Scope.ITEM or spec.fields[field + 1] == "key":
                shortcuts[kind] = Shortcut(permission.scope, field, granted[permission.access])
    return shortcuts


def all_take_shortcuts(shortcuts: dict[int, Shortcut], messages: list[Any]) -> bool:
    """Return whether every message addresses only granted keys."""
    try:
        for raw in messages:
            shortcut = shortcuts[raw[0]]
            value, granted = raw[shortcut.field], shortcut.prefixes
            if shortcut.has_item_keys and not shortcut.is_plural:  # most reads; no loop
                if not value.startswith(granted[value[TABLE_BYTES]], _KEY_START):
                    return False
            elif shortcut.has_item_keys:
                for key in value:
                    if not key.startswith(granted[key[TABLE_BYTES]], _KEY_START):
                        return False
            elif b"" not in (prefixes := granted[value]):
                keys = raw[shortcut.field + 1]
                for key in [row[0] for row in keys] if shortcut.is_plural else [keys]:
                    if not escape_key(key).startswith(prefixes):
                        return False
    except AttributeError, LookupError, TypeError:
        return False
    return True
