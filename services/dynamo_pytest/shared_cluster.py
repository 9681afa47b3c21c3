"""One cluster for many tests.

Invariant: a test finds the configured tables, as new, and nothing that an earlier test stored.
A table that was written or altered is dropped and created again, so its tombstones, versions and
change history go too. Whatever dropping tables cannot undo makes the next test start a new cluster:
a stopped node, an advanced clock, other members or users, or a table that may not be dropped. A
cluster with authorization is shared only if the DYNAMO_TLS_ variables name an administrator's
certificate.
"""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from dynamo.model.ignored_settings import drop_ignored
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, SHARED, TOKENS
from dynamo_client import RAW, DynamoError, sync
from dynamo_node import ThreadedCluster

TIMEOUT_MS = 10_000
"""Generous, so that tests pass on a loaded machine."""


class SharedCluster:
    """Keeps the cluster of the latest test that shares one."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._cluster: ThreadedCluster | None = None
        self._settings: object = None
        self._tables: dict[str, dict[str, Any]] = {}
        self._fixed_state: object = None

    def prepare(
        self, settings: object, build: Callable[[], ThreadedCluster], *, for_dynamodb: bool
    ) -> ThreadedCluster:
        """Return an empty cluster: the previous one if it has the same `settings`, or a new one.

        `for_dynamodb` keeps the empty system tables, which that API does not show.
        """
        if self._cluster and settings == self._settings and self._reset(for_dynamodb):
            return self._cluster
        self.close()
        cluster = self._stack.enter_context(build())
        try:
            with _connect(cluster) as db:
                self._tables, self._fixed_state = db.tables(), _read_fixed_state(db)
        except DynamoError:  # without credentials, nothing shows whether a test changed the users
            return cluster
        cluster.take_written_tables()
        self._cluster, self._settings = cluster, settings
        return cluster

    def close(self) -> None:
        self._cluster = None
        self._stack.close()

    def _reset(self, keeps_system_tables: bool) -> bool:
        """Return whether the cluster could be emptied."""
        assert self._cluster is not None, "a cluster is running"
        if self._cluster.advanced_ms or (written := self._cluster.take_written_tables()) is None:
            return False
        try:
            with _connect(self._cluster) as db:
                if _read_fixed_state(db) != self._fixed_state:
                    return False
                for name in db.transactions.list_tables():
                    db.transactions.drop_table(name)
                tables = db.tables()
                kept = {name for name, each in self._tables.items() if tables.get(name) == each}
                kept -= written
                is_dropping = any(name.startswith(ITEMS_PREFIX) for name in tables)
                if keeps_system_tables and CATALOG in tables and not is_dropping:
                    _forget_dropped_tables(db)
                    kept |= set(SHARED) - (written & {TOKENS})
                self._replace_tables(db, tables.keys() - kept, self._tables.keys() - kept)
        except DynamoError:
            return False
        return self._cluster.take_written_tables() is not None

    def _replace_tables(self, db: sync.Database, dropped: set[str], created: set[str]) -> None:
        for name in sorted(dropped, key=SHARED.__contains__):  # the others depend on those
            db.drop_table(name, timeout_ms=TIMEOUT_MS)
        for name in sorted(created):
            settings = drop_ignored(self._tables[name])
            del settings["id"], settings["name"], settings["settling"]
            db.create_table(name, timeout_ms=TIMEOUT_MS, **settings)
        if created:
            self._tables = {
                name: each for name, each in db.tables().items() if name in self._tables
            }


def _connect(cluster: ThreadedCluster) -> sync.Database:
    return sync.connect(cluster.seeds, timeout_ms=TIMEOUT_MS, connect_timeout_ms=TIMEOUT_MS)


def _read_fixed_state(db: sync.Database) -> object:
    ring = db.ring()
    return ring.members, ring.slots, db.target(), db.security.describe()


def _forget_dropped_tables(db: sync.Database) -> None:
    """Delete the catalog's entries, which keep a dropped table's change log readable for a day.

    What the logs leave in the other system tables is under random ids, which no test can name.
    """
    catalog = db.strong(CATALOG, RAW)
    for entry in list(catalog.scan()):
        catalog.delete(entry.key)
