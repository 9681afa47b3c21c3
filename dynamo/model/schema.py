"""The cluster's tables: an immutable value agreed on with the ring, per epoch.

    create ─▶ a table id that was never used
    alter  ─▶ the stricter of the old and new quorums ─▶ owners in sync ─▶ the new quorums
    drop   ─▶ the id is retired, and requests for it are refused

`dynamo.model.effective_tables` derives the stricter quorums.

Anti-entropy creates no votes in strong tables, so a change of their N is a *resize*: a joint epoch
in which every new and remaining owner copies the table (design/strong-tables.md#resizing).

cluster.yml defines the tables of the first epoch only; admin commands make all later changes.

See design/membership.md#table-changes.
"""

from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from functools import lru_cache
from typing import Any, NamedTuple, TypeAlias

import msgpack

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, Limits
from dynamo.model.causal_history import with_interval
from dynamo.model.cursor_progress import OldMajorities
from dynamo.model.cursors import NUMBER_MAX
from dynamo.model.effective_tables import (
    find_placement,
    get_settings,
    lacks_copies,
    place_table,
    stricter,
    unpack_table,
)
from dynamo.model.keys import TABLE_ID_MAX
from dynamo.model.placements import Placement, count_majority
from dynamo.model.pr import check_given_pr
from dynamo.model.restores import NO_RESTORES, Restores
from dynamo.model.rewinds import NO_REWINDS, Rewinds
from dynamo.model.system_tables import ITEMS_PREFIX, map_visible_names, shorten_name
from dynamo.model.table_config import (
    SETTING_NAMES,
    TABLES_MAX,
    TableConfig,
    format_regions,
    parse_regions,
)
from dynamo.model.types import TableId
from dynamo.util.durations import TTL_MS_MAX
from dynamo.util.packed_arrays import join_array, split_array
from dynamo.util.tuples import list_appended

FIXED = ("id", "name", "conflict_rule")
"""Immutable fields: data is keyed by the id, clients use the name, and another conflict rule would
drop values from existing records."""

Options: TypeAlias = Mapping[str, Any]
"""Fields of a `TableConfig` by name."""
Slots: TypeAlias = tuple[tuple[str, int], ...]
"""Each region's name and slot (dynamo.model.placements)."""


class Resize(NamedTuple):
    """A change of a strong table's N or regions that is in progress."""

    table: TableId
    name: str
    before: Placement
    after: Placement
    w: int
    """The least number of old owners that have a decided value: a majority, unless some were
    evicted."""

    @property
    def is_recopy(self) -> bool:
        """Whether the owners must copy from each other even if they stay the same."""
        return self.w < count_majority(self.before)


class CopyStart(NamedTuple):
    """The joint epoch in which the copying for a ring change or a resize began."""

    epoch: int
    next_id: int
    """Tables with this id or a higher one are newer, so all their writes had joint quorums."""


_NO_COPY_START = CopyStart(0, 0)


class Schema(NamedTuple):
    """The table definitions and the ids of dropped tables."""

    version: int
    """The epoch of the last change; 0 if no schema was agreed on yet."""
    tables: tuple[TableConfig, ...] = ()
    """The target definitions, sorted by id."""
    before: tuple[TableConfig, ...] = ()
    """The previous definitions of tables in a quorum transition."""
    next_id: int = 1
    """This id and all higher ones are unused."""
    dropped: tuple[tuple[int, int], ...] = ()
    """The ids of dropped tables, as sorted, inclusive, non-adjacent ranges."""
    resized: tuple[tuple[int, int, int], ...] = ()
    """(id, final epoch, old majority) of finished resizes, sorted. Change streams need the smallest
    majority since an epoch, so an entry is kept only while no later one has as small a majority."""
    restores: Restores = NO_RESTORES
    slots: Slots = ()
    """The ring's regions when the schema last changed. If there are any, each table names some."""
    vacated: tuple[tuple[int, str], ...] = ()
    """Sorted (id, region) for each region that a table has left, where copies may remain."""
    shadowed: tuple[int, ...] = ()
    """The sorted ids of the item tables of transactional tables whose name a dropped table had too.
    A repeated drop of that name must not reach them
    (design/clients.md#differences-between-table-kinds)."""
    copy_start: CopyStart | None = None
    """Set if the epoch `version` continues the copying of an earlier one. It is stored here because
    released clients ignore further fields of a schema, but not of a topology."""
    rewinds: Rewinds = NO_REWINDS

    @property
    def resizes(self) -> tuple[Resize, ...]:
        """The strong tables whose N or regions are changing, or that an eviction has weakened."""
        previous = {table.id: table for table in self.before if table.is_strong}
        return tuple(
            Resize(table.id, table.name, self._place(old), self._place(table), old.w)
            for table in (self.tables if previous else ())
            if (old := previous.get(table.id)) is not None
            and (_owners(old) != _owners(table) or lacks_copies(old))
        )

    def _place(self, table: TableConfig) -> Placement:
        return find_placement(table, dict(self.slots))

    def effective_tables(self, region: str = "") -> tuple[TableConfig, ...]:
        """Return the definitions that requests in `region` must use now.

        A table that is being restored has no limits of its own: its items may be older than they.
        """
        tables = self.tables
        if closed := {name for restore in self.restores.open for name in restore.tables}:
            tables = tuple(
                replace(t, value_bytes_max=None, siblings_max=None) if t.name in closed else t
                for t in tables
            )
        if not (self.before or self.slots):
            return tables
        return _effective_tables(tables, self.before, self.slots, self.vacated, region)

    def with_vacated(self, previous: Schema) -> Schema:
        """Return the schema with the regions that its tables have left, up to `previous`."""
        if not self.slots:
            return self._replace(vacated=())
        held = set(previous.vacated)
        held.update((table.id, name) for table in previous.tables for name, _ in table.regions)
        possible = {(table.id, name) for table in self.tables for name, _ in self.slots}
        current = {(table.id, name) for table in self.tables for name, _ in table.regions}
        return self._replace(vacated=tuple(sorted((held & possible) - current)))

    def is_dropped(self, id: int) -> bool:
        return any(first <= id <= last for first, last in self.dropped)

    def table(self, name: str) -> TableConfig:
        """Return a table's target definition. Raises InvalidRequest."""
        for table in self.tables:
            if table.name == name:
                return table
        names = map_visible_names([table.name for table in self.tables])
        if name in names:
            raise InvalidRequest(
                f"{name} is a transactional or DynamoDB table; use `dynamo table`, "
                "db.transactions or the Transactions service"
            )
        raise InvalidRequest(f"no table is called {name!r}; there are {', '.join(names) or 'none'}")

    def created(self, name: str, options: Options, holders: int, limits: Limits) -> Schema:
        """Return the schema with a new table. Raises InvalidRequest.

        `holders`, the number of nodes that store data, bounds N and its default.
        """
        if name in [table.name for table in self.tables]:
            raise InvalidRequest(f"table {name} already exists; choose another name")
        if len(self.tables) >= TABLES_MAX:
            raise InvalidRequest(f"the limit of {TABLES_MAX} tables is reached; drop one first")
        if self.next_id > TABLE_ID_MAX:
            raise InvalidRequest("all table ids are used up; reuse a table or start a new cluster")
        if "id" in options or "name" in options:
            raise InvalidRequest("id and name are not table options; remove them")
        options = _resolve_size(options, None)
        n = (
            options["regions"][0][1]
            if options.get("regions")
            else options.get("n", min(3, holders))
        )
        majority = n // 2 + 1 if type(n) is int else 1
        settings = {"n": n, "r": majority, "w": majority, **options}
        table = _build_table({"name": name, "id": self.next_id, **settings}, holders, limits)
        return self._replace(tables=(*self.tables, table), next_id=self.next_id + 1)

    def altered(self, name: str, options: Options, holders: int, limits: Limits) -> Schema:
        """Return the schema with changed options; new quorums start a transition.

        Raises InvalidRequest.
        """
        old = self.table(name)
        for field in FIXED:
            if field in options and options[field] != getattr(old, field):
                raise InvalidRequest(
                    f"the {field} of {name} is {getattr(old, field)} and cannot be changed; "
                    "create another table and copy the data"
                )
        options = _resolve_size(options, old)
        derived = {"r": 1, "w": 1} if old.is_strong else derive_quorums(get_settings(old), options)
        table = _build_table({**get_settings(old), **derived, **options}, holders, limits)
        require_given_pr(table, options)
        if table == old:
            raise InvalidRequest(f"{name} already has these settings")
        tables = tuple(table if each.id == old.id else each for each in self.tables)
        previous = next((each for each in self.before if each.id == old.id), old)
        _check_move(previous, table)
        before = [each for each in self.before if each.id != old.id]
        if _quorums(previous) != _quorums(table):
            before.append(previous)
        return self._replace(tables=tables, before=_sorted(before))

    def without(self, name: str, id: int = 0) -> Schema:
        """Return the schema without a table. Raises InvalidRequest.

        A nonzero `id` guards against dropping a newer table of the same name.
        """
        dropped_id = self.table(name).id
        if id not in (0, dropped_id):
            raise InvalidRequest(
                f"{name} was recreated: its id is {dropped_id}, not {id}; "
                "to drop the new table, pass its id"
            )
        return self._replace(
            tables=tuple(each for each in self.tables if each.id != dropped_id),
            before=tuple(each for each in self.before if each.id != dropped_id),
            # Adjacent ranges merge, so their number is bounded by the live tables.
            dropped=with_interval(self.dropped, (dropped_id, dropped_id)),
            resized=tuple(each for each in self.resized if each[0] != dropped_id),
            shadowed=tuple(each for each in self.shadowed if each != dropped_id),
            rewinds=self.rewinds.without(dropped_id),
        )

    def with_former_ttl(self, old: TableConfig, wall_ms: int) -> Schema:
        """Return the schema that remembers the TTL of a table's old definition, if it differs.

        Every expiry in a table without a TTL is an item's own, so that counts as the longest TTL.
        """
        new = self.table(old.name)
        if new.ttl_ms == old.ttl_ms:
            return self
        former = (*old.former_ttls, (wall_ms, old.ttl_ms or TTL_MS_MAX))
        new = replace(new, former_ttls=former)
        return self._replace(tables=tuple(new if t.id == new.id else t for t in self.tables))

    def with_shadowed(self, dropped: str) -> Schema:
        """Return the schema that marks the transactional table with a dropped table's name."""
        items = ITEMS_PREFIX + shorten_name(dropped)
        ids = {table.id for table in self.tables if table.name == items}
        return self._replace(shadowed=tuple(sorted({*self.shadowed, *ids})))

    def __hash__(self) -> int:
        """The cache of encoded topologies hashes it for each message, so this avoids the tables."""
        return hash((self.version, self.next_id))

    def has_same_quorums(self, other: Schema) -> bool:
        """Return whether both use the same placements, and common tables the same quorums."""
        if self.before or other.before:
            return False
        if (added := list_appended(self.tables, other.tables)) is not None:
            return all(_owners(table) in map(_owners, self.tables) for table in added)
        if set(map(_owners, self.tables)) != set(map(_owners, other.tables)):
            return False
        own = {table.id: table for table in self.tables}
        altered = [each for each in other.tables if own.get(each.id, each) is not each]
        return all(_quorums(own[each.id]) == _quorums(each) for each in altered)

    def keeps_quorums_of(self, earlier: Schema) -> bool:
        """Return whether the tables that both have keep their owners, quorums and transitions."""
        own = {table.id: _quorums(table) for table in self.tables}
        return self.before == tuple(table for table in earlier.before if table.id in own) and all(
            own[table.id] == _quorums(table) for table in earlier.tables if table.id in own
        )

    def finish_transitions(self) -> Schema:
        """Return the schema with all quorum transitions finished."""
        return self._replace(before=())

    def finish_resizes(self, epoch: int) -> Schema:
        """Return the schema of the epoch in which the resized tables switch to their new N."""
        old: dict[int, int] = {each.table: each.w for each in self.resizes}
        kept = [each for each in self.resized if each[0] not in old or each[2] < old[each[0]]]
        return self._replace(
            before=tuple(table for table in self.before if table.id not in old),
            resized=tuple(sorted([*kept, *((id, epoch, size) for id, size in old.items())])),
        )

    def list_old_majorities(self) -> dict[int, OldMajorities]:
        """Return the history of each resized table, by id. A running recopy has no end yet."""
        found: dict[int, OldMajorities] = {}
        recopies = [(each.table, NUMBER_MAX, each.w) for each in self.resizes if each.is_recopy]
        for id, epoch, size in (*self.resized, *recopies):
            found[id] = (*found.get(id, ()), (epoch, size))
        return found

    def cancel_resizes(self) -> Schema:
        """Return the schema in which the resized tables have their old owners again."""
        return self._revert({resize.table for resize in self.resizes})

    def list_moves(self) -> list[tuple[TableConfig, TableConfig]]:
        """Return the old and new definition of each table whose regions are changing."""
        tables = {table.id: table for table in self.tables}
        pairs = [(old, tables[old.id]) for old in self.before if old.regions]
        return [(old, new) for old, new in pairs if _owners(old) != _owners(new)]

    def cancel_moves(self) -> Schema:
        """Return the schema in which the moving tables have their old regions again."""
        return self._revert({old.id for old, _ in self.list_moves()})

    def _revert(self, ids: set[TableId]) -> Schema:
        old = {table.id: table for table in self.before if table.id in ids}
        return self._replace(
            tables=tuple(revert_table(t, old[t.id]) if t.id in old else t for t in self.tables),
            before=tuple(t for t in self.before if t.id not in old or lacks_copies(t)),
        )

    def pack(self, appended: object = None) -> bytes:
        """Encode as a msgpack array. Only new and altered tables are encoded again.

        `appended` follows all SCHEMA_FIELDS fields, where `unpack` ignores it.
        """
        lists = [join_array([t.packed for t in each]) for each in (self.tables, self.before)]
        rest = map(msgpack.packb, self._list_trailing_fields(appended))
        return join_array([msgpack.packb(self.version), *lists, *rest])

    def _list_trailing_fields(self, appended: object) -> tuple[object, ...]:
        """Return the fields after the tables, up to the last one that is in use."""
        value = self.next_id, self.dropped
        more = self.resized, self.restores, self.slots, self.vacated, self.shadowed
        if appended or self.rewinds != NO_REWINDS:
            start = self.copy_start or _NO_COPY_START  # released clients cannot parse None
            return *value, *more, start, self.rewinds.as_value(), *filter(None, [appended])
        if self.shadowed or self.copy_start:
            return (*value, *more, self.copy_start) if self.copy_start else (*value, *more)
        if self.slots:
            return *value, self.resized, self.restores, self.slots, self.vacated
        if self.restores != NO_RESTORES:
            return *value, self.resized, self.restores
        return (*value, self.resized) if self.resized else value

    @staticmethod
    def unpack(data: bytes) -> Schema:
        """Parse the result of `pack`. Raises InvalidRequest."""
        try:
            version, tables, before, *rest = split_array(data)
            next_id, dropped, *more = map(msgpack.unpackb, rest)
            start = CopyStart(*map(int, more[5])) if len(more) > 5 else _NO_COPY_START
            return Schema(
                int(msgpack.unpackb(version)),
                tuple(map(unpack_table, split_array(tables))),
                tuple(map(unpack_table, split_array(before))),
                int(next_id),
                tuple((int(first), int(last)) for first, last in dropped),
                tuple(
                    (int(id), int(epoch), int(size))
                    for each in more[:1]
                    for id, epoch, size in each
                ),
                Restores.from_value(more[1]) if len(more) > 1 else NO_RESTORES,
                tuple((str(name), int(slot)) for each in more[2:3] for name, slot in each),
                tuple((int(id), str(name)) for each in more[3:4] for id, name in each),
                tuple(int(id) for each in more[4:5] for id in each),
                None if start == _NO_COPY_START else start,
                Rewinds.from_value(more[6]) if len(more) > 6 else NO_REWINDS,
            )
        except (TypeError, ValueError, msgpack.UnpackException) as error:
            raise InvalidRequest(f"malformed schema: {error}") from error


SCHEMA_FIELDS = len(Schema._fields)
NO_SCHEMA = Schema(0)
"""The schema of a stored epoch that has none."""


def founding_schema(tables: Iterable[TableConfig], slots: Slots = ()) -> Schema:
    """Return the first epoch's schema, given the tables of cluster.yml and the ring's regions."""
    listed = _sorted(with_region(table, slots[0][0]) if slots else table for table in tables)
    next_id = max((table.id for table in listed), default=0) + 1
    return Schema(1, listed, next_id=next_id, slots=slots)


def revert_table(table: TableConfig, old: TableConfig) -> TableConfig:
    """Return a table with the owners and quorums of `old`, and its other settings unchanged."""
    names = ("n", "r", "w", "regions", "quorum", *(() if old.is_strong else ("sloppy",)))
    return replace(table, **{name: getattr(old, name) for name in names})


def with_region(table: TableConfig, region: str) -> TableConfig:
    """Return a table that is kept in `region`, unless it names its regions."""
    return table if table.regions else replace(table, regions=((region, table.n),))


@lru_cache(maxsize=16)
def _effective_tables(
    tables: tuple[TableConfig, ...],
    before: tuple[TableConfig, ...],
    slots: Slots,
    vacated: tuple[tuple[int, str], ...],
    region: str,
) -> tuple[TableConfig, ...]:
    previous = {table.id: table for table in before}
    if slots:
        left: dict[int, list[str]] = {}
        for id, name in vacated:
            left.setdefault(id, []).append(name)
        return tuple(
            _place_table(previous.get(t.id), t, slots, region, tuple(left.get(t.id, ())))
            for t in tables
        )
    return tuple(stricter(previous[t.id], t) if t.id in previous else t for t in tables)


@lru_cache(maxsize=4 * TABLES_MAX)  # a node sees each table from its region and from none
def _place_table(
    before: TableConfig | None, after: TableConfig, slots: Slots, region: str, left: tuple[str, ...]
) -> TableConfig:
    return place_table(before, after, dict(slots), region, left)


def _owners(table: TableConfig) -> object:
    """Return a value that is equal for tables with the same owners."""
    return frozenset(table.regions) if table.regions else table.n


def _quorums(table: TableConfig) -> tuple[object, int, int, bool, bool]:
    """Return the settings whose change needs a transition."""
    return _owners(table), table.r, table.w, table.sloppy, table.is_global


def _resolve_size(options: Options, old: TableConfig | None) -> dict[str, Any]:
    """Make `n` and `regions` agree where the options give only one. Raises InvalidRequest."""
    if "regions" in options:
        try:
            regions = parse_regions("regions", options["regions"])
        except ConfigError as error:
            raise InvalidRequest(str(error)) from error
        return {**options, "regions": regions}
    if old is None or not old.regions or options.get("n", old.n) == old.n:
        return dict(options)
    if old.is_global and len(old.regions) > 1:
        raise InvalidRequest(
            f"{old.name} is a global table in {format_regions(old.regions)}; change its `regions` "
            "instead of its N"
        )
    return {**options, "regions": tuple((name, options["n"]) for name, _ in old.regions)}


def derive_quorums(old: Options, changes: Options) -> dict[str, int]:
    """Return the R and W that follow a change of N, unless `changes` give either.

    Majorities stay majorities. Other quorums rise to majorities if they would no longer overlap.
    `regions` in `changes` must be parsed.
    """
    n = changes["regions"][0][1] if changes.get("regions") else changes.get("n")
    if type(n) is not int or "r" in changes or "w" in changes:
        return {}
    majority = n // 2 + 1
    if old["r"] == old["w"] == old["n"] // 2 + 1:
        return {"r": majority, "w": majority}
    if old["n"] < old["r"] + old["w"] <= n:
        return {"r": max(old["r"], majority), "w": max(old["w"], majority)}
    return {}


def _check_move(before: TableConfig, after: TableConfig) -> None:
    """Raise InvalidRequest unless one transition can lead from `before` to `after`."""
    old, new = ({name for name, _ in table.regions} for table in (before, after))
    if before.is_global != after.is_global and len(old | new) > 1:
        raise InvalidRequest(
            f"the quorum of {after.name} can change only while it stays in one region; alter it "
            "first, and add the other regions once it has settled"
        )
    if old and not after.is_global and old.isdisjoint(new):
        raise InvalidRequest(
            f"{after.name} would keep none of its regions ({format_regions(before.regions)}); add "
            "the new ones first, and remove the others once it has settled"
        )


def _build_table(settings: dict[str, Any], holders: int, limits: Limits) -> TableConfig:
    """Validate the settings and build the table. Raises InvalidRequest."""
    known = [field.name for field in fields(TableConfig)]
    choices = ", ".join(SETTING_NAMES)
    for name in settings:
        if name not in known:
            raise InvalidRequest(f"unknown table option {name}; use one of {choices}")
    try:
        table = TableConfig(**settings)
        for name in ("value_bytes_max", "siblings_max"):
            bound, limit = getattr(table, name), getattr(limits, name)
            if bound is not None and bound > limit:
                raise ConfigError(f"tables.{table.name}.{name}", f"{bound} is above {limit}")
    except (ConfigError, TypeError, ValueError) as error:
        raise InvalidRequest(str(error)) from error
    if table.n > holders:
        raise InvalidRequest(f"N={table.n} is above the {holders} nodes that hold data; lower N")
    return table


def require_given_pr(table: TableConfig, options: Options) -> None:
    """Raise InvalidRequest if a command's options ask for a PR that the table cannot have."""
    try:
        check_given_pr(table, options)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error


def _sorted(tables: Iterable[TableConfig]) -> tuple[TableConfig, ...]:
    return tuple(sorted(tables, key=lambda table: table.id))
