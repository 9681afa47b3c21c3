"""The classes that annotations name before their modules are imported, as `"lazy.Entries[V]"`.

`typing.get_type_hints` finds no name that is imported only under `if TYPE_CHECKING`, and does not
call its module's `__getattr__`. An attribute of this module is imported when the hint is evaluated.
"""

from typing import TYPE_CHECKING

from dynamo_client._runtime.lazy_exports import export_lazily

if TYPE_CHECKING:
    from dynamo.config import NodeConfig
    from dynamo.operations.load.summary import LoadReport
    from dynamo_client._requests.document import Document, Options
    from dynamo_client.batch_writer import BatchWriter
    from dynamo_client.commerce.carts import Carts
    from dynamo_client.commerce.catalog import Catalog
    from dynamo_client.commerce.logins import Logins
    from dynamo_client.documents import Counter, Map, Set
    from dynamo_client.lazy.transactions import LazyTransactions
    from dynamo_client.locks import Lock
    from dynamo_client.mapping import TableMapping
    from dynamo_client.security import Security
    from dynamo_client.session import Session
    from dynamo_client.streams.changes import Change, Changes
    from dynamo_client.streams.entries import Entries
    from dynamo_client.streams.group import Group, GroupOptions, Leases
    from dynamo_client.streams.strong_changes import StrongChange, StrongChanges
    from dynamo_client.streams.strong_entries import StrongEntries
    from dynamo_client.transactions.manager import Transactions
    from dynamo_client.transactions.optimistic import Transaction

export_lazily(
    __name__,
    {
        "dynamo_client.commerce.carts": "Carts",
        "dynamo_client.commerce.catalog": "Catalog",
        "dynamo_client.commerce.logins": "Logins",
        "dynamo.config": "NodeConfig",
        "dynamo.operations.load.summary": "LoadReport",
        "dynamo_client._requests.document": "Document Options",
        "dynamo_client.batch_writer": "BatchWriter",
        "dynamo_client.documents": "Counter Map Set",
        "dynamo_client.lazy.transactions": "LazyTransactions",
        "dynamo_client.locks": "Lock",
        "dynamo_client.mapping": "TableMapping",
        "dynamo_client.security": "Security",
        "dynamo_client.session": "Session",
        "dynamo_client.streams.changes": "Change Changes",
        "dynamo_client.streams.entries": "Entries",
        "dynamo_client.streams.group": "Group GroupOptions Leases",
        "dynamo_client.streams.strong_changes": "StrongChange StrongChanges",
        "dynamo_client.streams.strong_entries": "StrongEntries",
        "dynamo_client.transactions.manager": "Transactions",
        "dynamo_client.transactions.optimistic": "Transaction",
    },
)

__all__ = [
    "BatchWriter",
    "Carts",
    "Catalog",
    "Change",
    "Changes",
    "Counter",
    "Document",
    "Entries",
    "Group",
    "GroupOptions",
    "LazyTransactions",
    "Leases",
    "LoadReport",
    "Lock",
    "Logins",
    "Map",
    "NodeConfig",
    "Options",
    "Security",
    "Session",
    "Set",
    "StrongChange",
    "StrongChanges",
    "StrongEntries",
    "TableMapping",
    "Transaction",
    "Transactions",
]
