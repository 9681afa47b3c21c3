"""The asyncio client for dynamo-kv. `dynamo_client.sync` is the blocking equivalent.

async with connect("127.0.0.1:7400") as db:
    cart = db.table("cart")
    item = await cart.get("alice")
    await cart.put("alice", [*(item.value if item.found else []), "apples"], item.context)
"""

from importlib import import_module
from typing import TYPE_CHECKING

from dynamo.errors import (
    AccessDenied,
    Code,
    CorruptData,
    CursorTooOld,
    DeadlineExceeded,
    DynamoError,
    Failure,
    IncompatiblePeer,
    InvalidCertificate,
    InvalidContext,
    InvalidQuorum,
    InvalidRequest,
    KeyTooLarge,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    QuorumNotReached,
    RateLimited,
    TlsFailed,
    TooManySiblings,
    Unauthenticated,
    Unavailable,
    UnknownTable,
    ValueTooLarge,
    WrongCluster,
)
from dynamo.transactions.errors import (
    ConditionFailed,
    PreconditionFailed,
    SettingsDiffer,
    TableExists,
    TableNotReady,
    TokenMismatch,
    TransactionCancelled,
    TransactionConflict,
    UnknownIndex,
)
from dynamo_client._runtime.late_loading import load_before_fork
from dynamo_client.codecs import JSON, MSGPACK, RAW, Codec
from dynamo_client.errors import (
    CannotDecode,
    CannotEncode,
    CartFull,
    Closed,
    NoNodeAnswered,
    NotAnInteger,
    NotFound,
    OutcomeUnknown,
    OutOfBounds,
    Siblings,
)
from dynamo_client.item import Entry, Item
lazy from dynamo.model.ignored_settings import IgnoredSetting
lazy from dynamo.model.update_results import DELETE, KEEP
lazy from dynamo.security.access_keys import AccessKey
lazy from dynamo.transactions.schema import (
    Composite,
    Field,
    Index,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
    encode_number,
)
lazy from dynamo.transactions.values import LogPage, LogRecord, Record, Written
lazy from dynamo.wire.tls import Tls
lazy from dynamo_client._requests.batch.operations import Write
lazy from dynamo_client.batch_writer import BatchWriter, WritesFailed
lazy from dynamo_client.caching.read_cache import ReadCache
lazy from dynamo_client.commerce.cart_views import Cart
lazy from dynamo_client.commerce.carts import Carts
lazy from dynamo_client.commerce.catalog import Catalog, Page
lazy from dynamo_client.commerce.logins import Login, Logins
lazy from dynamo_client.database import Database, connect
lazy from dynamo_client.lazy.client import Client
lazy from dynamo_client.locks import LeaseLost, Lock, LockHeld
lazy from dynamo_client.mapping import TableMapping
lazy from dynamo_client.security import Security
lazy from dynamo_client.session import Session
lazy from dynamo_client.streams.changes import Change, Changes
lazy from dynamo_client.streams.entries import Entries
lazy from dynamo_client.streams.group import Group
lazy from dynamo_client.streams.strong_changes import StrongChange
lazy from dynamo_client.streams.strong_entries import StrongEntry
lazy from dynamo_client.strong import Conflict, StrongItem, StrongTable, StrongWrite
lazy from dynamo_client.table import Table
lazy from dynamo_client.transactions.changes import TransactionalChange
lazy from dynamo_client.transactions.manager import Transactions
lazy from dynamo_client.transactions.optimistic import Action, Transaction
lazy from dynamo_client.transactions.table import Records, TransactionalTable
lazy from dynamo_client.typed_values import LossyValue, typed

__all__ = [
    "DELETE",
    "JSON",
    "KEEP",
    "MSGPACK",
    "RAW",
    "AccessDenied",
    "AccessKey",
    "Action",
    "BatchWriter",
    "CannotDecode",
    "CannotEncode",
    "Cart",
    "CartFull",
    "Carts",
    "Catalog",
    "Change",
    "Changes",
    "Client",
    "Closed",
    "Code",
    "Codec",
    "Composite",
    "ConditionFailed",
    "Conflict",
    "CorruptData",
    "CursorTooOld",
    "Database",
    "DeadlineExceeded",
    "DynamoError",
    "Entries",
    "Entry",
    "Failure",
    "Field",
    "Group",
    "IgnoredSetting",
    "IncompatiblePeer",
    "Index",
    "InvalidCertificate",
    "InvalidContext",
    "InvalidQuorum",
    "InvalidRequest",
    "Item",
    "KeyTooLarge",
    "LeaseLost",
    "Lock",
    "LockHeld",
    "LogInfo",
    "LogPage",
    "LogRecord",
    "Login",
    "Logins",
    "LossyValue",
    "NoNodeAnswered",
    "NotAnInteger",
    "NotFound",
    "OutOfBounds",
    "OutcomeUnknown",
    "Overloaded",
    "Page",
    "PermissionDenied",
    "PreconditionFailed",
    "ProtocolViolation",
    "QuorumNotReached",
    "RateLimited",
    "ReadCache",
    "Record",
    "Records",
    "Security",
    "Session",
    "SettingsDiffer",
    "Siblings",
    "StrongChange",
    "StrongEntry",
    "StrongItem",
    "StrongTable",
    "StrongWrite",
    "Table",
    "TableExists",
    "TableInfo",
    "TableMapping",
    "TableNotReady",
    "TableRegions",
    "TableSpec",
    "Tls",
    "TlsFailed",
    "TokenMismatch",
    "TooManySiblings",
    "Transaction",
    "TransactionCancelled",
    "TransactionConflict",
    "TransactionalChange",
    "TransactionalTable",
    "Transactions",
    "Unauthenticated",
    "Unavailable",
    "UnknownIndex",
    "UnknownTable",
    "ValueTooLarge",
    "Write",
    "WritesFailed",
    "Written",
    "WrongCluster",
    "connect",
    "encode_number",
    "typed",
]

load_before_fork("dynamo_client.database")

if not TYPE_CHECKING:  # Type checkers would accept any misspelled name.

    def __getattr__(name: str) -> object:
        """Let `import dynamo_client` reach the documented modules that no export comes from."""
        if name in ("backups", "documents", "sync", "sync_backups"):
            return import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
