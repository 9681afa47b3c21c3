"""The CRDT workload: counters and sets.

    n0 n1 …   counters of 60 increments each; increment i adds 2**i
    tags      a set; each element is added once, and readers remove or replace some

A counter's bits identify its increments; one applied twice carries over and appears missing. So the
ordinary read checks apply, with increments and elements as the writes. Some changes increment two
counters, and a read must show both or neither.
"""

from collections import Counter
from collections.abc import Sequence

from dynamo.config import TableConfig
from dynamo.crdt.entries import Change, Entry, Kind, Removal, decode_changes, encode_changes
from dynamo.model.types import TableId
from dynamo.testing.checkers.history import BLIND, TWIN, Context, KeyHistory, Write, numbers
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.workloads.client import Client

TABLES = (
    TableConfig("page", TableId(11), 3, 2, 2, "crdt", sloppy=False),
    TableConfig("wall", TableId(12), 3, 2, 2, "crdt", sloppy=True, ttl="30d"),
)
ITEMS = 4
INCREMENTS_PER_COUNTER = 60
"""A counter has 63 bits."""
THINK_MS = 8.0
FIRST_CLIENT = 500
"""Keeps session numbers distinct from other workloads."""


class DocumentWorkload:
    """The CRDT clients of a run and their histories."""

    def __init__(
        self,
        cluster: Cluster,
        counts: Counter[str],
        clients: int,
        operations: int,
        duplicates: float = 0.0,
    ) -> None:
        """`operations` is per client; `duplicates` is the fraction of writes sent twice."""
        self.histories = [
            KeyHistory(table.id, "crdt", b"d%d" % i, sloppy=table.sloppy)
            for i in range(ITEMS if clients else 0)
            for table in (TABLES[i % len(TABLES)],)
        ]
        self.clients = [
            Client(cluster, FIRST_CLIENT + i, counts, duplicates=duplicates) for i in range(clients)
        ]
        self._left = {client.name: operations for client in self.clients}
        self._counted: Counter[str] = Counter()

    @property
    def done(self) -> bool:
        """Whether every client has finished."""
        return not any(self._left.values())

    def begin(self) -> None:
        for client in self.clients:
            self._schedule_next(client)

    def _schedule_next(self, client: Client, _: object = None) -> None:
        client.world.at(client.rng.expovariate(1 / THINK_MS), self._next, client)

    def _next(self, client: Client) -> None:
        if not self._left[client.name]:
            return
        self._left[client.name] -= 1
        rng = client.rng
        history = rng.choice(self.histories)
        (kind,) = rng.choices(("count", "add", "remove", "read"), (10, 4, 3, 4))
        if kind == "count":
            number = self._counted[history.name]
            self._counted[history.name] += 1
            name, bit = f"n{number // INCREMENTS_PER_COUNTER}", 1 << number % INCREMENTS_PER_COUNTER
            names = (name, TWIN + name) if rng.random() < 0.3 else (name,)
            counts = [Entry((each,), Kind.COUNTER, bit) for each in names]
            self._write(client, history, counts, BLIND)
        elif kind == "add":
            self._write(client, history, [_new_element(history)], BLIND)
        elif kind == "remove":
            client.read(history, lambda context: self._remove(client, history, context))
        else:
            read = client.read if rng.random() < 0.5 else client.read_replicas
            read(history, lambda _: self._schedule_next(client))

    def _remove(self, client: Client, history: KeyHistory, context: Context | None) -> None:
        """Remove one or all observed elements, sometimes adding one in the same change."""
        seen = numbers(0 if context is None else context.seen & ~history.deleted)
        added = [(number, _element(history.writes[number])) for number in seen]
        present = [(number, element) for number, element in added if element is not None]
        if context is None or not present:
            self._schedule_next(client)
            return
        element = None
        if client.rng.random() < 0.7:
            present = [client.rng.choice(present)]
            element = present[0][1]
        removal_context = context._replace(seen=sum(1 << number for number, _ in present))
        changes: list[Change] = [Removal(("tags",), Kind.SET, element)]
        if client.rng.random() < 0.5:
            changes.append(_new_element(history))
        self._write(client, history, changes, removal_context)

    def _write(
        self, client: Client, history: KeyHistory, changes: Sequence[Change], context: Context
    ) -> None:
        client.write(
            history, encode_changes(changes), context, lambda _: self._schedule_next(client)
        )


def _new_element(history: KeyHistory) -> Entry:
    return Entry(("tags",), Kind.SET, b"%d" % len(history.writes))


def _element(write: Write) -> bytes | None:
    """Return the set element that a write added, if any."""
    for change in decode_changes(write.payload or b""):
        if isinstance(change, Entry) and isinstance(change.content, bytes):
            return change.content
    return None
