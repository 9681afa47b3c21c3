"""An operator who changes tables while clients work and faults go on.

    alter   N, R and W of a table that clients use, which keeps its promises all the while
    create  one more table; a few items are put there
    drop    such a table: at the end no disk holds anything of it

When and what is drawn from a generator of its own: a seed without such orders has the run that it
had before there were any.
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
"""Some alterations have time to settle, others are altered again before."""
FILLED_WITH = 12
SESSION = 60_000
"""Of the operator as a writer; no client has it."""
Quorums = Sequence[tuple[int, int, int]]
"""N, R and W."""


class TableOrders:
    """So many orders, one after the other; nobody waits for their answers."""

    def __init__(
        self, cluster: Cluster, orders: int, tables: tuple[TableConfig, ...], quorums: Quorums
    ) -> None:
        """`tables`: those that clients use; `quorums`: what they may become."""
        self._cluster, self._left = cluster, orders
        self._tables, self._quorums = tables, quorums
        self._rng: Random = cluster.world.rng("table orders")
        self._operator = MemberFaults(cluster)
        self._made = self._puts = 0

    def begin(self) -> None:
        """The first order comes soon."""
        if self._left:
            self._cluster.world.at(self._pause_ms(), self._next)

    def stop(self) -> None:
        """No more orders."""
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
        self._operator.order(operator, "alter table", name, {"n": n, "r": r, "w": w})

    def _create(self, operator: Process) -> None:
        self._made += 1
        self._operator.order(operator, "create table", f"extra-{self._made}", {})

    def _drop(self, operator: Process) -> None:
        if (extra := self._extra()) is not None:
            self._operator.order(operator, "drop table", extra.name)

    def _fill(self, operator: Process) -> None:
        """Put some items; whether they are acknowledged nobody asks."""
        extra = self._extra()
        if extra is None:
            return
        puts = []
        for _ in range(FILLED_WITH):
            self._puts += 1
            operation = operation_id(operator.clock.wall_ms() << 16, SESSION, self._puts)
            key = b"extra-%d" % self._puts
            put = Put(PUT, self._puts, 0, 0, extra.id, key, b"", None, b"value", operation, 0)
            puts.append(tuple(put))
        operator.post(operator.feed, Received(OPERATOR, tuple(puts)))

    def _extra(self) -> TableConfig | None:
        """Some table that no client uses."""
        used = {table.id for table in self._cluster.config.tables}
        extras = [t for t in self._cluster.topology.schema.tables if t.id not in used]
        return self._rng.choice(extras) if extras else None


def holds_dropped(cluster: Cluster) -> bool:
    """Whether any disk still holds something of a table that is gone."""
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
