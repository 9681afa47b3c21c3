"""The blocking counterpart of `dynamo_client._runtime.lazy_types`."""

from typing import TYPE_CHECKING

from dynamo_client._runtime.lazy_exports import export_lazily

if TYPE_CHECKING:
    from dynamo.config import NodeConfig
    from dynamo.operations.load.summary import LoadReport
    from dynamo_client._requests.document import Options
    from dynamo_client.lazy.client import ClientOptions
    from dynamo_client.streams.changes import Change
    from dynamo_client.streams.group import GroupOptions
    from dynamo_client.streams.strong_changes import StrongChange
    from dynamo_client.sync.batch_writer import BatchWriter
    from dynamo_client.sync.commerce import Carts, Catalog, Logins
    from dynamo_client.sync.documents import Counter, Map, Set
    from dynamo_client.sync.group import Group
    from dynamo_client.sync.iterators import Changes, Entries, StrongChanges, StrongEntries
    from dynamo_client.sync.locks import Lock
    from dynamo_client.sync.mapping import TableMapping
    from dynamo_client.sync.security import Security
    from dynamo_client.sync.transactions import Transaction, Transactions
    from dynamo_client.transactions.changes import TransactionalChange, TransactionalChanges

export_lazily(
    __name__,
    {
        "dynamo_client.sync.commerce": "Carts Catalog Logins",
        "dynamo.config": "NodeConfig",
        "dynamo.operations.load.summary": "LoadReport",
        "dynamo_client._requests.document": "Options",
        "dynamo_client.lazy.client": "ClientOptions",
        "dynamo_client.streams.changes": "Change",
        "dynamo_client.streams.group": "GroupOptions",
        "dynamo_client.streams.strong_changes": "StrongChange",
        "dynamo_client.sync.batch_writer": "BatchWriter",
        "dynamo_client.sync.documents": "Counter Map Set",
        "dynamo_client.sync.group": "Group",
        "dynamo_client.sync.iterators": "Changes Entries StrongChanges StrongEntries",
        "dynamo_client.sync.locks": "Lock",
        "dynamo_client.sync.mapping": "TableMapping",
        "dynamo_client.sync.security": "Security",
        "dynamo_client.sync.transactions": "Transaction Transactions",
        "dynamo_client.transactions.changes": "TransactionalChange TransactionalChanges",
    },
)

__all__ = [
    "BatchWriter",
    "Carts",
    "Catalog",
    "Change",
    "Changes",
    "ClientOptions",
    "Counter",
    "Entries",
    "Group",
    "GroupOptions",
    "LoadReport",
    "Lock",
    "Logins",
    "Map",
    "NodeConfig",
    "Options",
    "Security",
    "Set",
    "StrongChange",
    "StrongChanges",
    "StrongEntries",
    "TableMapping",
    "Transaction",
    "TransactionalChange",
    "TransactionalChanges",
    "Transactions",
]
