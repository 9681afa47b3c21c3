"""Schema changes under load.

alter   change N, R and W of a table in use; the guarantees must hold throughout
create  add a table, and later write a few items to it
drop    drop such a table; at the end no member may store any of its records
"""

from collections.abc import Sequence
from random import Random

from dynamo.config import TableConfig
from dynamo.messages.events import Received
from dynamo.messages.kv import PUT, Put
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.record import operation_id
from dynamo.repair.handoff.hints import is_hint_key, parse_hint_key
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process
from dynamo.testing.faults.membership import OPERATOR, MemberFaults

PAUSES_MS = ((10.0, 250.0), (10.0, 250.0), (500.0, 1500.0))
"""Some quorum transitions have time to finish; others are interrupted by the next."""
FILL_ITEMS = 12
SESSION = 60_000
"""A session number that no client uses."""
Quorums = Sequence[tuple[int, int, int]]
"""N, R and W."""


class SchemaChanges:
    """Sends `count` commands in sequence and ignores the responses."""

    def __init__(
        self, cluster: Cluster, count: int, tables: tuple[TableConfig, ...], quorums: Quorums
    ) -> None:
        """`tables` are the tables in use, and `quorums` the settings that they may get."""
        self._cluster, self._left = cluster, count
        self._tables, self._quorums = tables, quorums
        self._rng: Random = cluster.world.rng("table orders")
        self._operator = MemberFaults(cluster)
        self._created = self._puts = 0

    def begin(self) -> None:
        if self._left:
            self._cluster.world.at(self._pause_ms(), self._next)

    def stop(self) -> None:
        self._left = 0

    def _next(self) -> None:
        if not self._left:
            return
        self._left -= 1
        self._cluster.world.at(self._pause_ms(), self._next)
        node = self._rng.choice(self._cluster.topology.members)
        act = self._rng.choice((self._alter, self._alter, self._create, self._fill, self._drop))
        operator = self._cluster.accepting(node)
        if operator is not None:
            act(operator)

    def _pause_ms(self) -> float:
        return self._rng.uniform(*self._rng.choice(PAUSES_MS))

    def _alter(self, operator: Process) -> None:
        name = self._rng.choice(self._tables).name
        n, r, w = self._rng.choice(self._quorums)
        self._operator.send_command(operator, "alter table", name, {"n": n, "r": r, "w": w})

    def _create(self, operator: Process) -> None:
        self._created += 1
        self._operator.send_command(operator, "create table", f"extra-{self._created}", {})

    def _drop(self, operator: Process) -> None:
        if (extra := self._choose_extra_table()) is not None:
            self._operator.send_command(operator, "drop table", extra.name)

    def _fill(self, operator: Process) -> None:
        extra = self._choose_extra_table()
        if extra is None:
            return
        puts = []
        for _ in range(FILL_ITEMS):
            self._puts += 1
            operation = operation_id(operator.clock.wall_ms() << 16, SESSION, self._puts)
            key = b"extra-%d" % self._puts
            put = Put(PUT, self._puts, 0, 0, extra.id, key, b"", None, b"value", operation, 0)
            puts.append(tuple(put))
        operator.post(operator.feed, Received(OPERATOR, tuple(puts)))

    def _choose_extra_table(self) -> TableConfig | None:
        extras = [t for t in self._cluster.topology.schema.tables if t.name.startswith("extra-")]
        return self._rng.choice(extras) if extras else None


def has_dropped_records(cluster: Cluster) -> bool:
    """Return whether any member still stores a record or hint of a dropped table."""
    schema = cluster.topology.schema
    if not schema.dropped:
        return False
    processes = [machine.process for machine in cluster.members()]
    return any(
        schema.is_dropped(table_of_key(parse_hint_key(key)[1] if is_hint_key(key) else key))
        for process in processes
        if process is not None
        for key, _ in process.store.engine.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 1 << 20)
    )
