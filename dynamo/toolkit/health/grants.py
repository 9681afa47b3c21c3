"""The check for grants that let users affect each other's transactional tables."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from dynamo.config import TableConfig
from dynamo.model.system_tables import ITEMS_PREFIX, SHARED, is_internal
from dynamo.toolkit.health.findings import ClusterReport, Finding

ROLES_SHOWN = 5


def list_direct_roles(
    roles: Mapping[str, Iterable[Mapping[str, Any]]], tables: Sequence[TableConfig]
) -> list[str]:
    """Return the described roles that have a grant on an internal table, even a future one."""
    strong = {table.name for table in tables if table.is_strong}
    lookalikes = {
        table.name
        for table in tables
        if table.name not in SHARED and ITEMS_PREFIX + table.name.partition(".")[2] not in strong
    }
    return [
        role
        for role, grants in roles.items()
        if any(is_internal(each["table"]) and each["table"] not in lookalikes for each in grants)
    ]


def check_grants(cluster: ClusterReport) -> Iterator[Finding]:
    """Find the direct grants of release 0.2.0, and the names that two tables share."""
    if roles := cluster.direct_roles:
        more = f" and {len(roles) - ROLES_SHOWN} more" if len(roles) > ROLES_SHOWN else ""
        yield Finding(
            "warning",
            "Roles with grants on internal `tx` tables can break other users' transactions: "
            f"{', '.join(roles[:ROLES_SHOWN])}{more}",
            "Run `dynamo role convert`.",
        )
    names = {table.name for table in cluster.tables}
    for name in sorted(name for name in names if ITEMS_PREFIX + name in names):
        yield Finding(
            "note",
            f"A plain and a transactional table are both named {name}; "
            "grants and limits on that name apply to the plain one",
            f"Name the transactional table `tx:{name}` in grants and limits.",
        )
