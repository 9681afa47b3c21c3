"""The blocking counterpart of `dynamo_client._runtime.lazy_types`."""

lazy from dynamo.config import NodeConfig
lazy from dynamo.operations.load.summary import LoadReport
lazy from dynamo_client._requests.document import Options
lazy from dynamo_client.lazy.client import ClientOptions
lazy from dynamo_client.streams.changes import Change
lazy from dynamo_client.streams.group import GroupOptions
lazy from dynamo_client.streams.strong_changes import StrongChange
lazy from dynamo_client.sync.batch_writer import BatchWriter
lazy from dynamo_client.sync.commerce import Carts, Catalog, Logins
lazy from dynamo_client.sync.documents import Counter, Map, Set
lazy from dynamo_client.sync.group import Group
lazy from dynamo_client.sync.iterators import Changes, Entries, StrongChanges, StrongEntries
lazy from dynamo_client.sync.locks import Lock
lazy from dynamo_client.sync.mapping import TableMapping
lazy from dynamo_client.sync.security import Security
lazy from dynamo_client.sync.transactions import Transaction, Transactions
lazy from dynamo_client.transactions.changes import TransactionalChange, TransactionalChanges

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
