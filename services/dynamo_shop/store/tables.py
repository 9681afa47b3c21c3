"""The tables of the shop: made at the first start of whoever needs one, opened ever after.

    spec -> is there one of that name? -> no: create it, unless another process was quicker
                                       -> its rule must be the one that the service merges by

N, R and W are the store's defaults (3/2/2, or as many as there are nodes) where a spec does not say
otherwise, and the operator's to alter afterwards.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from dynamo_client import Database, DynamoError, InvalidRequest, StrongTable, Table
from dynamo_shop.domain.errors import CannotServe

PROBE_KEY = "health probe"
"""Nobody's: an id has no spaces."""


class TableSpec(NamedTuple):
    """A table that a service needs."""

    name: str
    conflict_rule: str
    fields: Mapping[str, Any] = {}
    """What differs from the defaults, as in cluster.yml."""


KEYS = TableSpec("shop_key", "strong", {"ttl": "1h"})
"""Of `dynamo_shop.store.idempotency`; long enough for retries. Only calls that bring a key need it."""


class Tables:
    """The open tables of one process, by name."""

    def __init__(self, database: Database | None, known: Mapping[str, Mapping[str, Any]]) -> None:
        """`database`: None where no service has a table."""
        self._database, self._known = database, known

    def table(self, name: str) -> Table:
        """A table of any rule but `strong`."""
        assert self._database is not None, f"{name} is no table of these services"
        return self._database.table(name)

    def strong(self, name: str) -> StrongTable:
        """A strong table."""
        assert self._database is not None, f"{name} is no table of these services"
        return self._database.strong(name)

    def r_of_last_write(self, name: str) -> int:
        """How many replicas to ask so that one of them has the last write: N-W+1."""
        numbers = self._known[name]
        return int(numbers["n"]) - int(numbers["w"]) + 1

    async def answers(self, timeout_ms: float) -> bool:
        """Whether the store has a quorum for a read of the strictest kind that is used here."""
        needed = [name for name in self._known if name != KEYS.name]
        strong = [name for name in needed if self._known[name]["conflict_rule"] == "strong"]
        try:
            if strong:
                await self.strong(strong[0]).get(PROBE_KEY, timeout_ms=timeout_ms)
            elif needed:
                await self.table(needed[0]).get(PROBE_KEY, timeout_ms=timeout_ms)
        except DynamoError:
            return False
        return True


async def open_tables(database: Database, specs: Iterable[TableSpec]) -> Tables:
    """All of these. Raises CannotServe if one has another rule, DynamoError."""
    known = await database.tables()
    wanted = {spec.name: spec for spec in specs}
    for spec in wanted.values():
        if spec.name not in known:
            known = await _created(database, spec)
        rule = known[spec.name]["conflict_rule"]
        if rule != spec.conflict_rule:
            raise CannotServe(
                f"the table {spec.name} has conflict_rule: {rule}, the shop needs "
                f"{spec.conflict_rule}; `dynamo table drop {spec.name}` removes it and its items"
            )
    return Tables(database, {name: known[name] for name in wanted})


async def _created(database: Database, spec: TableSpec) -> dict[str, dict[str, Any]]:
    """All tables, with this one among them."""
    try:
        await database.create_table(spec.name, conflict_rule=spec.conflict_rule, **spec.fields)
    except InvalidRequest:
        known = await database.tables()
        if spec.name not in known:
            raise
        return known
    return await database.tables()
