"""Errors for the calls and options of another table kind. Each names what to use instead.

They are also the AttributeError or TypeError that Python would raise, so `hasattr` still works.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, NoReturn

from dynamo.errors import InvalidRequest
from dynamo_client._requests.arguments import is_empty


class UnsupportedCall(InvalidRequest, AttributeError):
    """The table's kind has no such method."""


class UnsupportedOption(InvalidRequest, TypeError):
    """The method has no such option, at least for this table's kind."""


class TableKind(NamedTuple):
    """What to use in place of the calls and the options that a kind lacks."""

    description: str
    calls: Mapping[str, str]
    options: Mapping[str, str]


def _for_each(names: str, remedy: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), remedy)


_CONDITIONS = "call update, or use a strong table with db.strong"
_INDEXES = "call query or scan, or use a transactional table with db.transactions.table"
_SEGMENTS = "call scan without it, or use a transactional table with db.transactions.table"
_BY_VALUE = "pass condition= or if_absent=, or call compare_and_set"
_BY_FIELD = (
    "call update to set the value's field that db.transactions.create_table(expiry=...) names"
)
_COMMON_CALLS = {
    **_for_each("counter set map", "call update, or use a `crdt` table with db.table"),
    **_for_each("lock prepare", "use a strong table with db.strong"),
    "increment": _CONDITIONS,
    "query_index": _INDEXES,
    "with_codec": "open the table again, and pass the codec after its name",
}
_LINEARIZABLE = _for_each(
    "r pr w blocking_repair session", "omit it: a majority of the owners serves every call"
)

EVENTUAL = TableKind(
    "an eventually consistent table",
    {**_COMMON_CALLS, "compare_and_set": _CONDITIONS},
    {
        **_for_each("if_absent if_version condition", _CONDITIONS),
        **_for_each("segment segments index", _SEGMENTS),
        "allow_stale": "pass r=1",
    },
)
STRONG = TableKind(
    "a strong table",
    {**_COMMON_CALLS, "counter": "call increment, or use a `crdt` table with db.table"},
    {
        **_LINEARIZABLE,
        **_for_each("segment segments index", _SEGMENTS),
        "context": "pass if_version=item.version",
        "allow_stale": _LINEARIZABLE["r"],
    },
)
TRANSACTIONAL = TableKind(
    "a transactional table",
    {
        **_COMMON_CALLS,
        **_for_each("touch get_and_touch", _BY_FIELD),
        "memoize": "use a mapping from db.mapping",
    },
    {
        **_LINEARIZABLE,
        **_for_each("context if_version", _BY_VALUE),
        "ttl": _BY_FIELD,
    },
)


def refuse_options(table: str, kind: TableKind, options: Mapping[str, object]) -> None:
    """Raise UnsupportedOption, unless each is another kind's option with its default value."""
    for name, value in options.items():
        if name not in kind.options:
            raise UnsupportedOption(f"unexpected keyword argument {name!r}; check its spelling")
        is_omitted = name in ("context", "index") and is_empty(value)
        if value is not None and value is not False and not is_omitted:
            raise UnsupportedOption(
                f"{table} is {kind.description}, which takes no {name}=; {kind.options[name]}"
            )


def explain_missing_calls[C: type](kind: TableKind) -> Callable[[C], C]:
    """Return a decorator for a table class. Type checkers still report the calls as missing."""

    def decorate(table_type: C) -> C:
        for name in kind.calls.keys() - set(dir(table_type)):
            setattr(table_type, name, _MissingCall(kind, name))
        if not hasattr(table_type, "__contains__"):
            type.__setattr__(table_type, "__contains__", _refuse_in)
        return table_type

    return decorate


def _refuse_in(table: Any, _key: object) -> NoReturn:
    raise UnsupportedOption(
        f"`in` cannot await a read of {table.name}; test the result of `await table.get(key)`"
    )


class _MissingCall(NamedTuple):
    """A descriptor. `__getattr__` would slow down every access to the table's attributes."""

    kind: TableKind
    name: str

    def __get__(self, table: Any, owner: type | None = None) -> NoReturn:
        kind, name = self
        subject = "this" if table is None else table.name
        raise UnsupportedCall(
            f"{subject} is {kind.description}, which has no {name}; {kind.calls[name]}"
        )
