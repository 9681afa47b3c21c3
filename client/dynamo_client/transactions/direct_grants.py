"""Converts the grants on `tx` tables that release 0.2.0 stored.

See design/transactions.md#names-and-grants.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from dynamo.model.system_tables import ITEMS_PREFIX, SHARED, is_internal, is_shortened, shorten_name
from dynamo.security.transactional import qualify
from dynamo.transactions.storage import layout


class Grant(NamedTuple):
    access: Any
    table: str
    prefix: bytes = b""


class Conversion(NamedTuple):
    """What replaces one role's direct grants."""

    role: str
    added: list[Grant]
    removed: list[Grant]


def plan_conversion(
    roles: Mapping[str, Iterable[Mapping[str, Any]]], plain: Collection[str], known: Iterable[str]
) -> list[Conversion]:
    """Plan for the `roles` of `Security.describe`.

    `plain` are the store's tables and `known` the transactional ones. A grant on a table of the
    store that merely has a name like `tx.NAME` is kept.
    """
    full_names, plans = {shorten_name(name): name for name in known}, []
    foreign = {
        name for name in plain if name not in SHARED and name.partition(".")[2] not in full_names
    }
    for role, described in roles.items():
        grants = [Grant(**grant) for grant in described]
        removed = [each for each in grants if is_internal(each.table) and each.table not in foreign]
        for grant in removed:  # names a table that is yet to be created
            if grant.table == layout.LOG and grant.prefix.endswith(b"/"):
                name = grant.prefix[:-1].decode(errors="replace")
                full_names.setdefault(shorten_name(name), name)
        added = []
        for grant in removed:
            suffix = grant.table.removeprefix(ITEMS_PREFIX)
            if (
                suffix
                and suffix != grant.table
                and (suffix in full_names or not is_shortened(suffix))
            ):
                added.append(grant._replace(table=qualify(full_names.get(suffix, suffix), plain)))
        if removed:
            plans.append(Conversion(role, added, removed))
    return plans
