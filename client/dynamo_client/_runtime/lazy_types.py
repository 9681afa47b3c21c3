"""The classes that annotations name before their modules are imported, as `"lazy.Entries[V]"`.

`typing.get_type_hints` finds no name that is imported only under `if TYPE_CHECKING`. An attribute
of this module is imported when the hint is evaluated.
"""

lazy from dynamo.config import NodeConfig
lazy from dynamo.operations.load.summary import LoadReport
lazy from dynamo_client._requests.document import Document, Options
lazy from dynamo_client.batch_writer import BatchWriter
lazy from dynamo_client.commerce.carts import Carts
lazy from dynamo_client.commerce.catalog import Catalog
lazy from dynamo_client.commerce.logins import Logins
lazy from dynamo_client.documents import Counter, Map, Set
lazy from dynamo_client.lazy.transactions import LazyTransactions
lazy from dynamo_client.locks import Lock
lazy from dynamo_client.mapping import TableMapping
lazy from dynamo_client.security import Security
lazy from dynamo_client.session import Session
lazy from dynamo_client.streams.changes import Change, Changes
lazy from dynamo_client.streams.entries import Entries
lazy from dynamo_client.streams.group import Group, GroupOptions, Leases
lazy from dynamo_client.streams.strong_changes import StrongChange, StrongChanges
lazy from dynamo_client.streams.strong_entries import StrongEntries
lazy from dynamo_client.transactions.manager import Transactions
lazy from dynamo_client.transactions.optimistic import Transaction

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
