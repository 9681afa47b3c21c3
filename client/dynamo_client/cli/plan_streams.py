"""Which change streams a ring change can end."""

from collections.abc import Collection, Iterable

from dynamo.membership.reconfiguration.change import CONSUMER_PAUSE_MS
from dynamo.membership.topology import Topology
from dynamo.model.system_tables import is_internal
from dynamo.model.table_config import TableConfig
from dynamo.model.workers import count_nodes
from dynamo.ring.history import list_endangered
from dynamo.ring.joint import is_bulk_change, leaving
from dynamo.ring.ring import Ring


def name_endangered(ring: Ring, target: Ring, tables: Iterable[TableConfig]) -> list[str]:
    """The stream of a transactional table reads its change log, which moves like any data."""
    return sorted(
        at.name for at in list_endangered(ring, target, tables) if not is_internal(at.name)
    )


def describe_endangered(ring: Ring, target: Ring, tables: Iterable[TableConfig]) -> list[str]:
    if not (names := name_endangered(ring, target, tables)):
        return []
    condition = "catch up while the data is copied"
    if is_bulk_change(ring, target):
        condition = f"keep up, and poll at least every {CONSUMER_PAUSE_MS / 1000:g} s"
    return [f"change streams of {', '.join(names)} may end, unless their consumers {condition}"]


def name_endangered_by_outage(topology: Topology, target: Ring, down: Collection[str]) -> list[str]:
    """Return the tables whose streams this change and the last one can end together.

    While a member is down, a cursor cannot be drained. It then counts the members that have left
    over several changes, and is too old once they are N (dynamo.model.cursors).
    """
    earlier = topology.history.removed if topology.history else ()
    leavers = leaving(topology.ring, target)
    if not (earlier and leavers and down):
        return []
    removed = count_nodes([*earlier, *leavers])
    tables = topology.schema.effective_tables()
    return sorted(at.name for at in tables if at.n <= removed and not is_internal(at.name))


def describe_endangered_by_outage(names: Collection[str]) -> list[str]:
    if not names:
        return []
    condition = "a member has been unreachable since before the previous change ended"
    return [f"change streams of {', '.join(names)} may end if {condition}"]
