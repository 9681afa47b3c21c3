"""Open the shop's tables, creating missing ones and checking their conflict rules.

Unless a spec overrides them, N/R/W are the store's defaults (3/2/2, capped by the node count).
Operators may alter them later. On a cluster with regions, placement.py chooses the replicas.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from dynamo_client import (
    Database,
    DynamoError,
    InvalidRequest,
    Overloaded,
    StrongTable,
    Table,
    Unavailable,
)
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.store.handoff import HandoffWatch
from dynamo_shop.store.isolation import Isolation, lacks_quorum
from dynamo_shop.store.owner_reads import require_owners
from dynamo_shop.store.placement import choose_regions, place_globally, place_locally
from dynamo_shop.util.concurrency import await_both

PROBE_KEY = "health probe"
"""Cannot collide with data: ids contain no spaces."""
ISOLATION_PROBES = 8
"""Keys that must all fail, so that the lost owners of one partition do not look like isolation."""
CREATE_TIMEOUT_MS = 60_000
"""Creations compete for epochs, so one may wait while another process creates all its tables."""
TABLE_CHECK_S = 1.0
"""How often the ids of the open tables are compared with the client's view; it costs no request."""
_PREFIX = "shop_"


class TableSpec(NamedTuple):
    """A table that a service needs."""

    name: str
    conflict_rule: str
    fields: Mapping[str, Any] = {}
    """Non-default table settings, as in cluster.yml."""
    prefixes: tuple[str, ...] = ()
    """If services share the table, the key prefixes that belong to this one."""
    must_survive_region: bool = False
    """Whether recovery, fulfilment or erasure in another region must see every write."""

    @property
    def is_global(self) -> bool:
        return self.conflict_rule == "strong" or self.must_survive_region

    def place(self, holders: Mapping[str, int]) -> dict[str, Any]:
        """Return the settings that put the table in regions with these numbers of nodes."""
        if not self.is_global:
            return {"regions": place_locally(holders)}
        quorum = {} if self.conflict_rule == "strong" else {"quorum": "global"}
        return {"regions": place_globally(holders), **quorum}

    def for_service(self, service: str) -> TableSpec:
        """Return the table that a service uses in a secured shop.

        Idempotency keys are hashed and have no prefix, so each service gets a table of its own.
        """
        return self._replace(name=f"{self.name}_{service}") if self.name == KEYS.name else self


KEYS = TableSpec("shop_key", "strong", {"ttl": "1h"})
"""Idempotency records (idempotency.py). Only calls that carry a key use this table."""


class Tables:
    """The open tables of one process, by name."""

    def __init__(
        self,
        database: Database | None,
        settings: Mapping[str, Mapping[str, Any]],
        keys_table: str = KEYS.name,
        isolation: Isolation | None = None,
    ) -> None:
        """`database` is None if no service needs a table."""
        self._database, self._settings, self._keys_table = database, settings, keys_table
        self.isolation = isolation or Isolation()
        self._spanning = [name for name, each in settings.items() if _spans_regions(each)]
        """The tables whose quorums need other regions."""

    def table(self, name: str) -> Table:
        """Return an eventually consistent table."""
        assert self._database is not None, f"no service declares the table {name}"
        table = _open_eventual(self._database, name)
        if name in self._spanning:
            return self.isolation.guard(table)
        return self.isolation.guard_quorum(table, self._settings.get(name, {}).get("r"))

    def strong(self, name: str) -> StrongTable:
        assert self._database is not None, f"no service declares the table {name}"
        table = self._database.strong(self._keys_table if name == KEYS.name else name)
        if table.name in self._spanning:
            return self.isolation.guard(table)
        return self.isolation.guard_quorum(table)

    def watch_handoff(self) -> HandoffWatch:
        assert self._database is not None, "no service declares a table"
        return self.isolation.guard_quorum(HandoffWatch(self._database))

    def list_remote(self) -> list[str]:
        """Return the local tables that the region in use does not store."""
        if self._database is None or (region := self._database.region) is None:
            return []
        local = self._settings.keys() - self._spanning
        return sorted(name for name in local if region not in self._settings[name]["regions"])

    def count_replicas(self, name: str) -> int:
        return int(self._settings[name]["n"])

    def overlapping_r(self, name: str) -> int:
        """Return N-W+1, the read quorum that overlaps every acknowledged write."""
        quorums = self._settings[name]
        return int(quorums["n"]) - int(quorums["w"]) + 1

    def get_restore_id(self) -> str:
        """Return a name for the latest restore of the whole cluster, or "" if there has been none.

        It derives from the tables' ids, which each restore draws at random
        (design/backups.md#table-ids-after-a-restore).
        """
        assert self._database is not None, "no service declares a table"
        view = self._database.view()
        ids = [t.id for name, t in view.by_name.items() if name.startswith(_PREFIX)]
        first = min(view.restored.intersection(ids), default=0)
        return f"R{first:X}" if first else ""

    def get_table_ids(self) -> dict[str, int]:
        """Return the id of each of the shop's tables, or 0 while it is being restored."""
        assert self._database is not None, "no service declares a table"
        view = self._database.view()
        return {
            name: 0 if table.id in view.restoring else table.id
            for name, table in view.by_name.items()
            if name.startswith(_PREFIX)
        }

    def get_loss_ms(self) -> int:
        """Return when one of the shop's tables was last rewound without the cluster; 0 if never."""
        assert self._database is not None, "no service declares a table"
        rewinds = self._database.view().rewinds
        return max(map(rewinds.find_loss_ms, self.get_table_ids().values()), default=0)

    async def wait_for_restore(self) -> None:
        """Return when the shop's data goes back, or one of these tables was replaced."""
        if (database := self._database) is None:
            await asyncio.Event().wait()
            return

        def get_history() -> tuple[str, int, int]:
            return self.get_restore_id(), database.view().rewinds.time_ms, self.get_loss_ms()

        opened, history = self.get_table_ids(), get_history()
        while get_history() == history:
            with suppress(TimeoutError):
                async with asyncio.timeout(TABLE_CHECK_S):
                    await database.wait_for_restore()
            ids = self.get_table_ids()
            if any(ids.get(name, 0) not in (0, opened.get(name)) for name in self._settings):
                return

    async def is_available(self, timeout_ms: float) -> bool:
        """Probe the store with the strictest kind of read that these tables use in this region.

        This also finds out whether the region is cut off from the others, or has lost its quorum.
        """
        needed = [name for name in self._settings if name != self._keys_table]
        strong = [name for name in self._spanning if self._is_strong(name)]
        if not strong:
            return await self._probe(needed, timeout_ms)
        local = [name for name in needed if name not in self._spanning]
        failure, is_up = await await_both(
            self._probe_majority(strong[0], timeout_ms), self._probe(local, timeout_ms)
        )
        if failure is not None and not local:
            is_up = await self._reaches_node(timeout_ms)
        self.isolation.cause = failure if is_up or self.isolation.quorum_loss else None
        return is_up

    def _is_strong(self, name: str) -> bool:
        return bool(self._settings[name]["conflict_rule"] == "strong")

    async def _probe_majority(self, name: str, timeout_ms: float) -> Unavailable | None:
        """Return an error if none of the probed keys has a majority."""
        assert self._database is not None, "there is a table"
        table, failure = self._database.strong(name), None
        for count in (1, ISOLATION_PROBES):
            keys = [f"{PROBE_KEY} {number}" for number in range(count)]
            for result in await table.batch_get(keys, timeout_ms=timeout_ms):
                if isinstance(result, Overloaded) or not isinstance(result, Unavailable):
                    return None
                failure = result
        return failure

    async def _reaches_node(self, timeout_ms: float) -> bool:
        assert self._database is not None, "there is a table"
        try:
            nodes = (await self._database.status(timeout_ms=timeout_ms))["nodes"]
        except DynamoError:
            return False
        return any(node["state"] != "unreachable" for node in nodes.values())

    async def _probe(self, needed: Sequence[str], timeout_ms: float) -> bool:
        if not needed:
            return True
        assert self._database is not None, "there is a table"
        name = max(needed, key=lambda each: (self._is_strong(each), self._settings[each]["r"]))
        database = self._database
        table = database.strong(name) if self._is_strong(name) else _open_eventual(database, name)
        try:
            await table.get(PROBE_KEY, timeout_ms=timeout_ms)
        except DynamoError as error:
            is_lost = name not in self._spanning and await self._is_minority(table, timeout_ms)
            self.isolation.quorum_loss = error if is_lost and lacks_quorum(error) else None
            return False
        self.isolation.quorum_loss = None
        return True

    async def _is_minority(self, table: Table | StrongTable, timeout_ms: float) -> bool:
        """A node must respond meanwhile, so that a pause of the whole store does not count."""
        keys = [f"{PROBE_KEY} {number}" for number in range(ISOLATION_PROBES)]
        try:
            reading: Awaitable[Sequence[object]] = table.batch_get(keys, timeout_ms=timeout_ms)
            results, has_node = await await_both(reading, self._reaches_node(timeout_ms / 2))
        except DynamoError:
            return False
        return has_node and all(map(lacks_quorum, results))


async def open_tables(
    database: Database,
    specs: Iterable[TableSpec],
    owner: str = "",
    isolation: Isolation | None = None,
) -> Tables:
    """Open or create the tables. Raises CannotServe if one has a different conflict rule.

    In a secured shop, `owner` is the service that the connection belongs to.
    """
    settings, keys_table = await database.tables(), KEYS.name
    if owner:
        specs, keys_table = (
            [spec.for_service(owner) for spec in specs],
            KEYS.for_service(owner).name,
        )
    required = {spec.name: spec for spec in specs}
    for spec in required.values():
        if spec.name not in settings:
            settings = await _create_table(database, spec, settings)
        rule = settings[spec.name]["conflict_rule"]
        if rule != spec.conflict_rule:
            raise CannotServe(
                f"the table {spec.name} has conflict_rule: {rule}, the shop needs "
                f"{spec.conflict_rule}; `dynamo table drop {spec.name}` removes it and its items"
            )
    tables = Tables(database, {name: settings[name] for name in required}, keys_table, isolation)
    for name, spec in required.items():
        if not (spec.is_global or spec.prefixes) and settings[name]["r"] > 1:
            tables.isolation.silence.table = _open_eventual(database, name)
            break
    return tables


def _open_eventual(database: Database, name: str) -> Table:
    return require_owners(database.table(name), lambda: database.view().by_name.get(name))


def _spans_regions(settings: Mapping[str, Any]) -> bool:
    is_global = settings["conflict_rule"] == "strong" or settings.get("quorum") == "global"
    return is_global and len(settings.get("regions", ())) > 1


async def _create_table(
    database: Database, spec: TableSpec, existing: Mapping[str, Mapping[str, Any]]
) -> dict[str, dict[str, Any]]:
    """Create a table, tolerating a concurrent creation; return all table settings."""
    fields = dict(spec.fields)
    if holders := database.ring().count_holders():
        fields |= spec.place(choose_regions(existing, holders))
    try:
        await database.create_table(
            spec.name, timeout_ms=CREATE_TIMEOUT_MS, conflict_rule=spec.conflict_rule, **fields
        )
    except InvalidRequest:
        settings = await database.tables()
        if spec.name not in settings:
            raise
        return settings
    return await database.tables()
