"""What must hold, whatever an operator commits, cancels or forces.

1. An acknowledged write survives if a reachable node holds it.
2. The losses, rewinds and ended streams are among those that the dry runs announced.
3. A partition that has been copied is not copied again from the start.
4. The commands that `doctor` prescribes make it green, and undo nothing that was committed.
5. They need no spare machine if the surviving members suffice for N.
6. A command that a refusal names is accepted.
"""

from collections import defaultdict
from collections.abc import Iterable

from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.membership.topology import Topology
from dynamo.messages.kv import ReplicaScan
from dynamo.model.cursors import decode_cursor
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.workers import count_nodes
from dynamo.repair.handoff.transfers import Transfers
from dynamo.ring.history import RingHistory
from dynamo.strong.acceptor import NO_BALLOT, Acceptor
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation

DISCARDED, UNANNOUNCED, RECOPIED, NOT_REPAIRED = (
    "discarded write",
    "unannounced effect",
    "repeated copy",
    "wrong prescription",
)
DEAD_END, WRONG_REMEDY = "dead end", "refused remedy"


def require(condition: object, property: str, detail: str) -> None:
    if not condition:
        raise Violation(f"{property}: {detail}")


class Properties:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._tables = cluster, {at.name: at for at in cluster.config.tables}
        self.attempted: dict[str, list[str]] = defaultdict(list)
        self.acknowledged: dict[str, list[str]] = defaultdict(list)
        """The keys of each table. Each is written once."""
        self._unreachable: set[tuple[str, str]] = set()
        """The writes that a fault has once left on no reachable owner."""
        self.may_lose, self.may_rewind, self.may_end = set(), set(), set()
        """The tables that dry runs have named."""
        self.may_end_undrained = False
        """Whether a dry run has warned of an outage that spans several changes."""
        self.destroyed, self._emptied = 0, set()
        self._had_new_disk = False
        self._copied: dict[tuple[str, int], int] = {}
        """The epoch in which each member last finished copying a partition."""

    def watch_transfers(self, patch) -> None:
        on_durable, build_scan = Transfers._on_durable, Transfers._build_scan

        def note(transfers, copied, now_ms):
            self._copied |= {(transfers._me, at): transfers._plan.new.epoch for at in copied}
            return on_durable(transfers, copied, now_ms)

        def check(transfers, id, source, partition, after):
            scan = build_scan(transfers, id, source, partition, after)
            if type(scan) is ReplicaScan and (transfers._me, partition) in self._copied:
                self._check_copy(transfers._me, partition, transfers._plan.new.epoch)
            return scan

        patch.setattr(Transfers, "_on_durable", note)
        patch.setattr(Transfers, "_build_scan", check)

    def note_fault(self, members: Iterable[str], *, loses_disk: bool) -> None:
        """Call this before the members stop."""
        self._had_new_disk = self._has_new_disk()
        for table, keys in self.attempted.items():
            for key in keys:
                if (holders := self._list_holders(table, key)) and holders <= {*members}:
                    self._unreachable.add((table, key))
        if loses_disk:
            self.destroyed += 1
            self._emptied.update(members)
            self._copied = {at: epoch for at, epoch in self._copied.items() if at[0] not in members}

    def check_writes(self, table: str, readable: set[str]) -> set[str]:
        """Return the acknowledged keys that can be read."""
        for key in self.acknowledged[table]:
            is_kept = (table, key) in self._unreachable or self._list_holders(table, key)
            require(is_kept, DISCARDED, f"no owner has {key} of {table}")
            # With W=1, a node that returns on an empty disk loses writes without any command.
            is_fragile = self._tables[table].w == 1 and self._has_new_disk()
            require(
                key in readable or table in self.may_lose or is_fragile,
                UNANNOUNCED,
                f"{table} lost {key}",
            )
        return readable.intersection(self.acknowledged[table])

    def check_rewinds(self) -> None:
        for name, table in self._tables.items():
            is_rewound = self._cluster.topology.schema.rewinds.find_time_ms(table.id)
            require(not is_rewound or name in self.may_rewind, UNANNOUNCED, f"{name} was rewound")

    def check_ended_stream(self, table: str, cursor: bytes, error: Exception) -> None:
        """A plan cannot foresee the destroyed disk that takes the last of W logs. And it speaks
        only of its own change, not of a consumer that was stuck through two."""
        history, position = self._cluster.topology.history or RingHistory(), decode_cursor(cursor)
        removed = count_nodes(history.removed) if position.whole < history.since else 0
        is_gone = self.destroyed > 0 and self.destroyed + removed >= self._tables[table].w
        is_stuck = position.epoch < history.previous_since
        is_undrained = position.whole < history.previous_since
        is_announced = table in self.may_end or (is_undrained and self.may_end_undrained)
        is_expected = is_gone or is_stuck or is_announced
        require(is_expected, UNANNOUNCED, f"the stream of {table} ended: {error}")

    def has_enough_survivors(self) -> bool:
        """Return whether N members are alive, even if some are leaving or drained."""
        cluster = self._cluster
        alive = [name for name in cluster.topology.members if not cluster.machines[name].is_dead]
        return count_nodes(alive) >= max(table.n for table in self._tables.values())

    def check_way_out(self, reserves: set[str], problems: list[str]) -> None:
        """`reserves` are the leaving or drained nodes that were brought back."""
        require(not problems, DEAD_END, f"without a spare, doctor still reports {problems}")
        ring = self._cluster.topology.ring
        is_needed = not reserves or ring.holders == ring.n_max
        require(is_needed, NOT_REPAIRED, f"{reserves} had to stay, although the others suffice")

    def check_repair(self, committed: Topology, successors: set[str], problems: list[str]) -> None:
        """`successors` are the nodes that took the places of dead ones."""
        require(not problems, NOT_REPAIRED, f"doctor still reports {problems}")
        wanted, found = (
            {
                name: node
                for name, node in list_nodes(topology.rings.both[-1]).items()
                if not self._cluster.machines[name].is_dead and name not in successors
            }
            for topology in (committed, self._cluster.topology)
        )
        require(found == wanted, NOT_REPAIRED, f"the members are {found}, not {wanted}")

    def _has_new_disk(self) -> bool:
        """Return whether a node has returned on an empty disk, even if it has died again."""
        is_back = any(not self._cluster.machines[name].is_dead for name in self._emptied)
        return is_back or self._had_new_disk

    def _check_copy(self, node: str, partition: int, epoch: int) -> None:
        """A copy stays valid while every epoch gives the node that partition, for the same N."""
        first, decided = self._copied[node, partition], self._cluster._decided
        epochs = [Topology.decoded(decided[at]) for at in decided if first <= at <= epoch]
        places = {
            tuple(node in at.owners(partition, table.n)[1] for table in self._tables.values())
            for at in epochs
        }
        is_valid = len(places) == 1 and all(at.is_changing_ring for at in epochs)
        require(not is_valid, RECOPIED, f"{node} copies {partition} in {first} and in {epoch}")

    def _list_holders(self, name: str, key: str) -> set[str]:
        """Return the running owners that store an item."""
        cluster, table = self._cluster, self._tables[name]
        item, holders = cluster.item(table.id, key.encode()), set()
        for node in {*sum(cluster.topology.owners(partition_of_key(item), table.n), ())}:
            if (process := cluster.accepting(node)) is not None:
                data = process.store.engine.get(register_key(item) if table.is_strong else item)
                if data and not (table.is_strong and Acceptor.decoded(data).accepted == NO_BALLOT):
                    holders.add(node)
        return holders
