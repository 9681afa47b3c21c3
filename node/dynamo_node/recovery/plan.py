"""What `recover` leaves for the node to reinstate, and how far it has got.

See design/storage.md#recovery-of-unreplicated-items.
"""

import os
from hashlib import blake2b
from pathlib import Path
from struct import Struct

import msgspec

from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.storage.files import sync_names
from dynamo.storage.system import sync_data
from dynamo.toolkit.process.files import write_atomically

_FILE = "reinstate.json"
_PROGRESS_FILE = "reinstate.{}.done"
_ENTRY = Struct(">8sQ")
"""A page's digest, and a bit for each of its registers."""

Page = list[tuple[ItemKey, bytes]]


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


class Progress:
    """The registers of one store that are decided, in a file with an entry per page.

    An entry counts only for a page with the same content, because new damage shifts the pages.
    The methods block, and raise OSError.
    """

    def __init__(self, root: Path, store: StorePlan) -> None:
        self._path = root / _PROGRESS_FILE.format(store.name)
        self._path.touch()
        sync_names(str(root))

    def read(self, number: int, page: Page) -> set[int]:
        """Return the positions of the page's decided registers."""
        with self._path.open("rb", buffering=0) as file:
            entry = os.pread(file.fileno(), _ENTRY.size, number * _ENTRY.size)
        digest, bits = _ENTRY.unpack(entry.ljust(_ENTRY.size, b"\0"))
        if not bits or digest != _digest(page):
            return set()
        return {at for at in range(len(page)) if bits >> at & 1}

    def write(self, number: int, page: Page, decided: set[int]) -> None:
        """Durably replace the positions of the page's decided registers."""
        entry = _ENTRY.pack(_digest(page), sum(1 << at for at in decided))
        with self._path.open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), entry, number * _ENTRY.size)
            sync_data(file.fileno())


def _digest(page: Page) -> bytes:
    return blake2b(msgspec.msgpack.encode(page), digest_size=8).digest()


def save_plan(root: Path, plan: Plan | None) -> None:
    """Durably replace a node's plan, or remove it. Either discards the former plan's progress."""
    for file in (root / _FILE, *root.glob(_PROGRESS_FILE.format("*"))):
        file.unlink(missing_ok=True)
    sync_names(str(root))
    if plan is not None:
        write_atomically(root / _FILE, msgspec.json.encode(plan).decode())
        sync_names(str(root))


def load_plan(root: Path) -> Plan | None:
    """Return a node's plan, if it has one. Raises OSError, msgspec.DecodeError."""
    file = root / _FILE
    return msgspec.json.decode(file.read_bytes(), type=Plan) if file.exists() else None
