"""Tables as requests use them: with the quorums of a transition, and the owners in each region.

Invariant: during a transition, a quorum of k out of N becomes k + U - N, where U is the number of
old and new owners together. It is then a quorum of both, so requests under either definition
overlap.

A local table has one such quorum per region. While it moves, only the regions that it has both
before and after serve requests; the others are owners for repair alone
(design/regions.md#one-cluster).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from functools import cached_property, lru_cache
from typing import Any

import msgpack

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError
from dynamo.model.placements import (
    Placement,
    build_placement,
    count_owners,
    intersect,
    list_counts,
    restrict,
    unite,
)
from dynamo.model.table_config import SETTING_NAMES, TableConfig

NO_SLOT = -1
_INTERNED_MAX = 2048


@dataclass(frozen=True, kw_only=True)
class TargetedTable(TableConfig):
    """An index table that is not yet where its transactional table is to be.

    See design/regions.md#transactional-tables.
    """

    target: tuple[tuple[str, int], ...] = ()


@dataclass(frozen=True, kw_only=True)
class TransitionalTable(TableConfig):
    """An altered table with the stricter of its old and new quorums, until owners are in sync."""

    extra: int = 0
    w_least: int = 0
    n_before: int = 0

    def __post_init__(self) -> None:
        """Keep R and W for a strong table too: with `extra`, they include both majorities."""
        self.validate()

    @property
    def is_settling(self) -> bool:
        return True

    @cached_property
    def sides(self) -> tuple[Placement, Placement]:
        return (self.n_least, self.n) if self.n_before == self.n_least else (self.n, self.n_least)

    @cached_property
    def established(self) -> Placement:
        return self.n_least


@dataclass(frozen=True, kw_only=True)
class RegionalTable(TransitionalTable):
    """A table of a cluster with regions, as seen from one of them. `regions` is its target."""

    settling: bool = False
    placement_before: Placement = 0
    placement_after: Placement = 0
    slots: tuple[int, ...] = ()
    """The slots of `regions`, home first."""
    seen_from: int = NO_SLOT
    """The slot of the region whose nodes or clients use this value."""
    vacated_slots: tuple[int, ...] = ()
    """The slots of the regions that the table has left."""
    target: tuple[tuple[str, int], ...] = ()
    """See `TargetedTable`."""

    @property
    def is_settling(self) -> bool:
        return self.settling

    @cached_property
    def sides(self) -> tuple[Placement, Placement]:
        return self.placement_before, self.placement_after

    @cached_property
    def placement(self) -> Placement:
        return unite(*self.sides)

    @cached_property
    def serving_slots(self) -> tuple[int, ...]:
        """The regions that coordinate requests, home first."""
        kept = intersect(*self.sides)
        return tuple(slot for slot in self.slots if self.is_global or restrict(kept, slot))

    @cached_property
    def serving(self) -> Placement:
        if self.is_global:
            return self.placement
        slots = self.serving_slots
        return restrict(self.placement, self.seen_from if self.seen_from in slots else slots[0])

    @cached_property
    def established(self) -> Placement:
        return intersect(self.serving, intersect(*self.sides)) or self.placement_before

    @cached_property
    def quorum_groups(self) -> tuple[Placement, ...]:
        if self.is_global:
            return (self.placement,)
        return tuple(build_placement([each]) for each in list_counts(self.placement))


_FIELD_NAMES = {
    kind: [field.name for field in fields(kind)]
    for kind in (TableConfig, TargetedTable, TransitionalTable, RegionalTable)
}


def get_settings(table: TableConfig) -> dict[str, Any]:
    """Return the fields that define a table."""
    return {name: getattr(table, name) for name in _FIELD_NAMES[TableConfig]}


def get_effective_settings(table: TableConfig) -> dict[str, Any]:
    """Return the settings that a user sees, and that create a table like this one."""
    return {name: getattr(table, name) for name in SETTING_NAMES} | {"pr": table.effective_pr}


def get_target(table: TableConfig) -> tuple[tuple[str, int], ...]:
    """Return the regions to which the nodes are to move a table; normally its own."""
    return (isinstance(table, TargetedTable | RegionalTable) and table.target) or table.regions


def with_target(table: TableConfig, target: tuple[tuple[str, int], ...]) -> TableConfig:
    """Return a table's definition with another target."""
    if target == table.regions:
        return TableConfig(**get_settings(table))
    return TargetedTable(**get_settings(table), target=target)


def find_placement(table: TableConfig, slots: Mapping[str, int]) -> Placement:
    """Return the placement of a table's definition, given the slot of each region."""
    return build_placement((slots[name], count) for name, count in table.regions) or table.n


def with_copies(table: TableConfig, copies: int) -> TableConfig | None:
    """Return the old side of a transition in which a write may be on only `copies` owners.

    None if there is nothing to restore: the table is local, or they are a majority.
    """
    if not table.is_global or 2 * copies > table.n:
        return None
    return TransitionalTable(**{**get_settings(table), "r": table.n - copies + 1, "w": copies})


def lacks_copies(before: TableConfig) -> bool:
    """Return whether an eviction has left a global table's writes on less than a majority."""
    return before.is_global and 2 * before.w <= before.n


def stricter(before: TableConfig, after: TableConfig) -> TransitionalTable:
    """Return a table whose quorums satisfy both definitions."""
    return TransitionalTable(**_combine(before, after, max(before.n, after.n)))


def place_table(
    before: TableConfig | None,
    after: TableConfig,
    slots: Mapping[str, int],
    region: str,
    vacated: Iterable[str] = (),
) -> RegionalTable:
    """Return a table as `region` uses it. `before` is its definition before a transition."""
    old = before or after
    sides = find_placement(old, slots), find_placement(after, slots)
    n = count_owners(unite(*sides)) if after.is_global else max(old.n, after.n)
    return RegionalTable(
        **_combine(old, after, n),
        settling=before is not None,
        placement_before=sides[0],
        placement_after=sides[1],
        slots=tuple(slots[name] for name, _ in after.regions),
        seen_from=slots.get(region, NO_SLOT),
        vacated_slots=tuple(slots[name] for name in vacated if name in slots),
        target=after.target if isinstance(after, TargetedTable) else (),
    )


def see_from(table: TableConfig, slot: int) -> TableConfig:
    """Return an effective table as another region uses it."""
    return replace(table, seen_from=slot) if isinstance(table, RegionalTable) else table


def list_holding_slots(table: TableConfig) -> frozenset[int]:
    """Return the slots of the regions that hold or once held an effective table."""
    vacated = table.vacated_slots if isinstance(table, RegionalTable) else ()
    return _list_slots(table.placement).union(vacated)


def list_vacated_slots(table: TableConfig) -> frozenset[int]:
    """Return the slots of the regions that an effective table has finished leaving."""
    return list_holding_slots(table) - _list_slots(table.placement)


@lru_cache(maxsize=_INTERNED_MAX)
def _list_slots(placement: Placement) -> frozenset[int]:
    return frozenset(slot for slot, _ in list_counts(placement))


def find_nearest_owners(table: TableConfig) -> Placement:
    """Return the owners to which this region hands off its stray copies of an effective table."""
    if isinstance(table, RegionalTable) and not table.is_global and table.seen_from != NO_SLOT:
        return restrict(table.placement, table.seen_from) or table.serving
    return table.serving


def table_as_value(table: TableConfig) -> dict[str, Any]:
    """Return a table's fields in a dict that the caller may change."""
    return dict(table.wire_fields)


@lru_cache(maxsize=_INTERNED_MAX)
def unpack_table(data: bytes) -> TableConfig:
    """Parse `TableConfig.packed`. Raises InvalidRequest, or msgpack's errors."""
    return _parse_table(msgpack.unpackb(data))


def table_from(value: Any) -> TableConfig:
    """Parse a table, ignoring fields added by later versions. Raises InvalidRequest."""
    if type(value) is dict and "regions" not in value:
        try:
            return _parse_flat_table(tuple(value), *value.values())
        except TypeError:  # a value cannot be hashed
            pass
    return _parse_table(value)


@lru_cache(maxsize=_INTERNED_MAX, typed=True)
def _parse_flat_table(names: tuple[Any, ...], *values: Any) -> TableConfig:
    return _parse_table(dict(zip(names, values, strict=True)))


def _parse_table(value: Any) -> TableConfig:
    if not isinstance(value, Mapping):
        raise InvalidRequest(f"a table must be a mapping, got {type(value).__name__}")
    kind = TargetedTable if "target" in value else TableConfig
    kind = TransitionalTable if "extra" in value else kind
    kind = RegionalTable if "slots" in value else kind
    known = _FIELD_NAMES[kind]
    settings = {name: _freeze(each) for name, each in value.items() if name in known}
    try:
        return _intern_table(kind, **settings)
    except (ConfigError, TypeError) as error:
        raise InvalidRequest(str(error)) from error


def _combine(before: TableConfig, after: TableConfig, n: int) -> dict[str, Any]:
    """Return the fields of a table whose quorums among `n` owners satisfy both definitions."""
    least = min(before.n, after.n)
    quorums = {
        letter: max(getattr(table, letter) - (table.n - least) for table in (before, after))
        for letter in "rw"
    }
    transition = {"extra": n - least, "w_least": before.w, "n_before": before.n}
    sloppy = before.sloppy and after.sloppy
    return {**get_settings(after), "n": n, "sloppy": sloppy, **quorums, **transition}


def _freeze(value: Any) -> Any:
    if value is None or isinstance(value, int | str):  # most values; the next check is slow
        return value
    if isinstance(value, Mapping):
        return tuple(value.items())
    return tuple(map(_freeze, value)) if isinstance(value, list | tuple) else value


@lru_cache(maxsize=_INTERNED_MAX, typed=True)
def _intern_table(kind: type[TableConfig], /, **settings: Any) -> TableConfig:
    """Validate each table once, although every epoch and every view repeats all tables."""
    return kind(**settings)
