"""What `recover` leaves for the node's next start to reinstate (decision 335)."""

from pathlib import Path

import msgspec

from dynamo.model.types import PartitionId, TableId
from dynamo.process.files import write_atomically
from dynamo.storage.files import sync_names

_FILE = "reinstate.json"


class TablePlan(msgspec.Struct, frozen=True):
    name: str
    partitions: frozenset[PartitionId]


class StorePlan(msgspec.Struct, frozen=True):
    name: str
    """The quarantined store's directory."""
    newest_stamp: int
    tables: dict[TableId, TablePlan]


class Plan(msgspec.Struct, frozen=True):
    stores: list[StorePlan]
    """Most recent first."""
    despite_deletes: bool
    is_complete: bool
    """Whether nothing else keeps the stores in quarantine."""


def save_plan(root: Path, plan: Plan | None) -> None:
    """Durably replace a node's plan, or remove it."""
    if plan is None:
        (root / _FILE).unlink(missing_ok=True)
    else:
        write_atomically(root / _FILE, msgspec.json.encode(plan).decode())
    sync_names(str(root))


def load_plan(root: Path) -> Plan | None:
    """Return a node's plan, if it has one. Raises OSError, msgspec.DecodeError."""
    file = root / _FILE
    return msgspec.json.decode(file.read_bytes(), type=Plan) if file.exists() else None
