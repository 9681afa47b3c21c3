"""Which tables a cluster has: one value, agreed on like its ring and under its epoch's number.

    create ─▶ an id that no table ever had ─▶ there
    alter  ─▶ the stricter of before and after ─▶ all owners in sync ─▶ settled: as it was wanted
    drop   ─▶ gone; the id is spent, and whatever arrives for it is refused

Law, while a table settles: with N = max(N, N'), a quorum of k before is k + N - N(before) now, and
likewise after. So it is one of the old owners and one of the new at once, whoever answers, and who
still goes by the table as it was meets whoever goes by it as it will be.

The tables of cluster.yml are those of the first epoch; later ones are changed by orders alone
(`dynamo.membership.reconfiguration.member_commands`, decision 025).
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from functools import lru_cache
from typing import Any, NamedTuple, TypeAlias

from dynamo.config import TableConfig
from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, Limits
from dynamo.model.keys import TABLE_ID_MAX
from dynamo.model.types import TableId

TABLES_MAX = 256
"""Of a cluster. Raising it: every epoch and every answer to a client that asks for them is longer,
by about 150 bytes a table."""
FIXED = ("id", "name", "conflict_rule")
"""What a table has for ever: data is kept under its id, clients know its name, and records that
were merged by one rule would lose by another."""

Options: TypeAlias = Mapping[str, Any]
"""Fields of a `TableConfig` by name."""


@dataclass(frozen=True, kw_only=True)
class SettlingTable(TableConfig):
    """A table that was altered, in force until its owners are in sync: the stricter of both."""

    extra: int = 0
    w_least: int = 0


class Schema(NamedTuple):
    """All tables, and what must not be forgotten of those that were."""

    version: int
    """The epoch in which they became these; 0: nobody has said yet."""
    tables: tuple[TableConfig, ...] = ()
    """As they are wanted, by id."""
    before: tuple[TableConfig, ...] = ()
    """As those were that were altered since their owners were last in sync."""
    next_id: int = 1
    """No table ever had it, nor any above it."""
    dropped: tuple[tuple[int, int], ...] = ()
    """First and last of the ids whose data is to be removed, ascending; none touches another."""

    def in_force(self) -> tuple[TableConfig, ...]:
        """The tables as everybody must go by them now."""
        return _in_force(self.tables, self.before)

    def is_dropped(self, id: int) -> bool:
        """Whether a table had this id and is gone."""
        return any(first <= id <= last for first, last in self.dropped)

    def table(self, name: str) -> TableConfig:
        """The table called `name`, as it is wanted. Raises InvalidRequest."""
        for table in self.tables:
            if table.name == name:
                return table
        known = ", ".join(table.name for table in self.tables) or "none"
        raise InvalidRequest(f"no table is called {name!r}; there are {known}")

    def created(self, name: str, options: Options, holders: int, limits: Limits) -> "Schema":
        """With one more table; what `options` do not say is chosen for the `holders`, the nodes
        that hold data. Raises InvalidRequest with the reason."""
        if any(table.name == name for table in self.tables):
            raise InvalidRequest(f"there is a table {name} already")
        if len(self.tables) >= TABLES_MAX:
            raise InvalidRequest(f"there are {TABLES_MAX} tables, no more can be")
        if self.next_id > TABLE_ID_MAX:
            raise InvalidRequest("all ids of tables are spent")
        if "id" in options or "name" in options:
            raise InvalidRequest("a table's id is given to it, and its name is said once")
        n = options.get("n", min(3, holders))
        majority = n // 2 + 1 if type(n) is int else 1
        wanted = {"n": n, "r": majority, "w": majority, **options}
        table = _made({"name": name, "id": self.next_id, **wanted}, holders, limits)
        return self._replace(tables=(*self.tables, table), next_id=self.next_id + 1)

    def altered(self, name: str, options: Options, holders: int, limits: Limits) -> "Schema":
        """With other values of a table's fields; those that make it answer differently settle
        first. Raises InvalidRequest with the reason."""
        old = self.table(name)
        for field in FIXED:
            if field in options and options[field] != getattr(old, field):
                raise InvalidRequest(
                    f"the {field} of {name} is {getattr(old, field)} for ever: data is kept by it; "
                    "create another table and copy what is to stay"
                )
        table = _made({**_fields_of(old), **options}, holders, limits)
        if table == old:
            raise InvalidRequest(f"{name} is like that already")
        if table.n != old.n and old.is_strong:
            raise InvalidRequest("the N of a strong table stays: its owners vote on each item")
        tables = tuple(table if each.id == old.id else each for each in self.tables)
        was = next((each for each in self.before if each.id == old.id), old)
        before = [each for each in self.before if each.id != old.id]
        if _quorums(was) != _quorums(table):
            before.append(was)
        return self._replace(tables=tables, before=_sorted(before))

    def without(self, name: str, id: int = 0) -> "Schema":
        """After a table was dropped. `id`: which one was meant, if that is known: its name may be
        another's by now. Raises InvalidRequest."""
        gone = self.table(name).id
        if id not in (0, gone):
            raise InvalidRequest(f"{name} is another table by now: its id is {gone}, not {id}")
        return self._replace(
            tables=tuple(each for each in self.tables if each.id != gone),
            before=tuple(each for each in self.before if each.id != gone),
            dropped=_with_id(self.dropped, gone),
        )

    def settled(self) -> "Schema":
        """All owners are in sync: every table is as it is wanted."""
        return self._replace(before=())

    def as_value(self) -> tuple[Any, ...]:
        """For msgpack."""
        tables, before = ([table_as_value(t) for t in each] for each in (self.tables, self.before))
        return self.version, tables, before, self.next_id, self.dropped

    @staticmethod
    def from_value(value: Any) -> "Schema":
        """The inverse, lists or tuples. Raises InvalidRequest with the reason."""
        try:
            version, tables, before, next_id, dropped = value
            return Schema(
                int(version),
                tuple(map(table_from, tables)),
                tuple(map(table_from, before)),
                int(next_id),
                tuple((int(first), int(last)) for first, last in dropped),
            )
        except (TypeError, ValueError) as error:
            raise InvalidRequest(f"no tables: {error}") from error


NO_SCHEMA = Schema(0)
"""Of an epoch that was kept before tables were agreed on."""


def founding_schema(tables: Iterable[TableConfig]) -> Schema:
    """That of the first epoch, with the tables of cluster.yml."""
    listed = _sorted(tables)
    return Schema(1, listed, next_id=max((table.id for table in listed), default=0) + 1)


def stricter(before: TableConfig, after: TableConfig) -> SettlingTable:
    """The table whose every quorum is one before and one after (the law above)."""
    n, least = max(before.n, after.n), min(before.n, after.n)
    stricter = {
        letter: max(getattr(table, letter) - (table.n - least) for table in (before, after))
        for letter in "rw"
    }
    sloppy = before.sloppy and after.sloppy
    values = {**_fields_of(after), "n": n, "sloppy": sloppy, **stricter}
    return SettlingTable(**values, extra=n - least, w_least=before.w)


def table_as_value(table: TableConfig) -> dict[str, Any]:
    """A table for msgpack: its fields by name."""
    return asdict(table)


def table_from(value: Any) -> TableConfig:
    """The inverse. What a later version may have added is left alone; InvalidRequest for the
    rest."""
    if not isinstance(value, Mapping):
        raise InvalidRequest("a table is its fields by name")
    kind = SettlingTable if "extra" in value else TableConfig
    known = {field.name for field in fields(kind)}
    try:
        return kind(**{name: each for name, each in value.items() if name in known})
    except (ConfigError, TypeError) as error:
        raise InvalidRequest(str(error)) from error


@lru_cache(maxsize=4)
def _in_force(
    tables: tuple[TableConfig, ...], before: tuple[TableConfig, ...]
) -> tuple[TableConfig, ...]:
    was = {table.id: table for table in before}
    return tuple(stricter(was[t.id], t) if t.id in was else t for t in tables)


def _quorums(table: TableConfig) -> tuple[int, int, int, bool]:
    """What must settle before another is in force."""
    return table.n, table.r, table.w, table.sloppy


def _made(wanted: dict[str, Any], holders: int, limits: Limits) -> TableConfig:
    """The table with these fields. Raises InvalidRequest with what is wrong with them."""
    known = [field.name for field in fields(TableConfig)]
    for name in wanted:
        if name not in known:
            raise InvalidRequest(f"a table has no {name}; it has {', '.join(known)}")
    try:
        table = TableConfig(**wanted)
        for name in ("value_bytes_max", "siblings_max"):
            bound, most = getattr(table, name), getattr(limits, name)
            if bound is not None and bound > most:
                raise ConfigError(f"tables.{table.name}.{name}", f"{bound} is above {most}")
    except (ConfigError, TypeError, ValueError) as error:
        raise InvalidRequest(str(error)) from error
    if table.n > holders:
        raise InvalidRequest(f"N={table.n} is above the {holders} nodes that hold data")
    return table


def _fields_of(table: TableConfig) -> dict[str, Any]:
    return {field.name: getattr(table, field.name) for field in fields(TableConfig)}


def _sorted(tables: Iterable[TableConfig]) -> tuple[TableConfig, ...]:
    return tuple(sorted(tables, key=lambda table: table.id))


def _with_id(ranges: tuple[tuple[int, int], ...], id: TableId) -> tuple[tuple[int, int], ...]:
    """The ranges with one more id; neighbours become one, so there are never more of them than
    tables and gaps between these."""
    made: list[tuple[int, int]] = []
    for first, last in sorted((*ranges, (id, id))):
        if made and made[-1][1] + 1 >= first:
            made[-1] = (made[-1][0], max(last, made[-1][1]))
        else:
            made.append((first, last))
    return tuple(made)
