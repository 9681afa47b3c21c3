"""PR: how many of a sloppy read's R answers must come from owners.

A table has a default, and a request may override it. Only the coordinator resolves the two, so a
request carries either a number or one of the negative constants below.

See design/requests.md#partial-reads.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from dynamo.errors import InvalidQuorum
from dynamo.limits import ConfigError
from dynamo.model.table_config import TableConfig
from dynamo.util.builtin_types import is_integer

DEFAULT_PR: Final = 1
"""That of a new table."""

NO_PR: Final = -1
"""Like PR_AS_R, from a sender that does not know the responses to partial reads."""
PR_AS_R: Final = -2
"""All R answers, whatever the table's setting."""
TABLE_PR: Final = -3
"""The table's setting, unless the request has an R of its own."""
NONZERO_TABLE_PR: Final = -4
"""Like TABLE_PR, but at least 1: for a write that must have seen the item to be right."""


def resolve_pr(table: TableConfig, r: int, pr: int) -> int:
    """Return the PR of a request. An `r` of 0 selects the table's R."""
    quorum = r or table.r
    if pr >= 0:
        return min(pr, quorum)
    setting = table.effective_pr
    if r or setting is None or pr in (NO_PR, PR_AS_R):
        return quorum
    return setting if pr == TABLE_PR else max(setting, 1)


def insists_on_owners(table: TableConfig, r: int, pr: int) -> bool:
    """Return whether a request itself asks for R owners, rather than leaving that to its table."""
    return bool(r) if pr == TABLE_PR else resolve_pr(table, r, pr) == (r or table.r)


def require_nonzero(pr: int) -> int:
    """Return a request's PR such that it resolves to at least 1."""
    return {0: 1, TABLE_PR: NONZERO_TABLE_PR}.get(pr, pr)


def parse_pr(table: TableConfig, r: Any, pr: Any, *, is_strict: bool) -> int:
    """Return a caller's `pr` as a request carries it. Raises InvalidQuorum.

    `r` and `pr` are None if omitted. `is_strict`: the call itself rules out fallback nodes.
    """
    if pr is None:
        return TABLE_PR
    quorum = int(r) if is_integer(r) else table.r
    if not is_integer(pr) or not 0 <= pr <= quorum:
        raise InvalidQuorum(f"pr={pr!r} is not within 0 to R={quorum}")
    if pr < quorum and (is_strict or not table.uses_fallbacks):
        raise InvalidQuorum(f"pr={pr} needs a sloppy quorum, but this read is strict; omit pr")
    return int(pr)


def with_default_pr(table: TableConfig) -> TableConfig:
    """Return a new sloppy table with the default PR, unless it has one."""
    return replace(table, pr=DEFAULT_PR) if table.pr is None and table.uses_fallbacks else table


def check_given_pr(table: TableConfig, given: Mapping[str, Any]) -> None:
    """Raise ConfigError if the settings that made this table ask for a PR that it cannot have."""
    pr = given.get("pr")
    if pr is None or pr == table.effective_pr:
        return
    path = f"tables.{table.name}.pr"
    if not table.uses_fallbacks:
        raise ConfigError(path, "only a table with sloppy quorums has this setting; omit it")
    raise ConfigError(path, f"PR={pr} is above R={table.r}; lower PR or raise R")
