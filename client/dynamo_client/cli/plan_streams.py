"""Which change streams a ring change can end."""

from collections.abc import Collection, Iterable

from dynamo.membership.reconfiguration.change import CONSUMER_PAUSE_MS
from dynamo.membership.topology import Topology
from dynamo.model.system_tables import is_internal
from dynamo.model.table_config import TableConfig
from dynamo.ring.history import list_endangered
from dynamo.ring.joint import is_bulk_change
from dynamo.ring.ring import Ring

OUTAGE_NOTE = (
    "change streams may end if a member was down from the end of the last change until this one"
)


def name_endangered(
    ring: Ring, target: Ring, tables: Iterable[TableConfig], *, has_outage_risk: bool = False
) -> list[str]:
    """Return the tables whose streams may end.

    An outage puts all at risk, because the history does not say how many nodes have left during
    it. The stream of a transactional table reads its change log, which moves like any data.
    """
    endangered = tables if has_outage_risk else list_endangered(ring, target, tables)
    return sorted(at.name for at in endangered if not is_internal(at.name))


def describe_endangered(ring: Ring, target: Ring, tables: Iterable[TableConfig]) -> list[str]:
    if not (names := name_endangered(ring, target, tables)):
        return []
    condition = "catch up while the data is copied"
    if is_bulk_change(ring, target):
        condition = f"keep up, and poll at least every {CONSUMER_PAUSE_MS / 1000:g} s"
    return [f"change streams of {', '.join(names)} may end, unless their consumers {condition}"]


def describe_outage_risk(topology: Topology, target: Ring, down: Collection[str]) -> list[str]:
    """Warn that this change and earlier ones can end streams together.

    While a member is down or data is copied, a cursor cannot be drained. It then counts the members
    that several changes have removed, even joining ones, and is too old once they are W
    (model.cursor_progress).
    """
    may_be_undrained = bool(down) or topology.is_changing_ring
    has_changed = topology.history is not None and topology.history.since > 0
    removed = {*topology.members}.difference(target.names)
    return [OUTAGE_NOTE] if may_be_undrained and has_changed and removed else []
