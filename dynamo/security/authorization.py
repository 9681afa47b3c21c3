"""Decides whether a principal may send a message, from the permission in its declaration.

Invariant: a request is allowed only if grants cover every key that it can read or write. Keys are
compared in their escaped, stored form, so a check does not depend on parsing a client's item key.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final, TypeAlias

from dynamo.config import ClusterConfig
from dynamo.errors import Code, Failure
from dynamo.messages.admin.codec import parse_if_valid
from dynamo.messages.admin.commands import (
    AlterTable,
    DropTable,
    JoinNode,
    TableCommand,
    TableRestoreCommand,
)
from dynamo.messages.membership import AnnounceNode
from dynamo.messages.permissions import Access, Permission, Scope
from dynamo.model.keys import escape_key
from dynamo.model.system_tables import (
    CATALOG,
    GATEWAY_JOBS,
    ITEMS_PREFIX,
    is_internal,
    shorten_name,
)
from dynamo.model.transactional_regions import is_for_jobs
from dynamo.model.types import TableId
from dynamo.security.policy import ALL_TABLES
from dynamo.security.principals import Principal

Targets: TypeAlias = dict[TableId, list[bytes]]
"""By table, the start of each key or key range, escaped. An empty one is the whole table."""

TABLE_BYTES: Final = slice(2, 6)
"""The table id within an item key."""


def find_targets(scope: Scope, message: Any) -> Targets:
    """Return the items that a parsed message addresses."""
    match scope:
        case Scope.ITEM:
            return {message.table: [escape_key(message.key)]}
        case Scope.BATCH:
            rows = message[message._fields.index("table") + 1]
            return {message.table: [escape_key(row[0]) for row in rows]}
        case Scope.STORED_KEY:
            return split_by_table([message.key])
        case Scope.STORED_KEYS:
            return split_by_table(message.keys)
        case Scope.RANGE:
            pairs = zip(message.after, message.until, strict=False)
            shared = len([*takewhile(lambda pair: pair[0] == pair[1], pairs)])
            return split_by_table([message.after[: max(shared, TABLE_BYTES.stop)]])
        case Scope.CHANGES:
            return {message.table: [b""]}
    return {}


def split_by_table(keys: Sequence[bytes]) -> Targets:
    """Group item keys by table, without their partition and table."""
    targets: Targets = {}
    for key in keys:
        table = TableId(int.from_bytes(key[TABLE_BYTES]))
        targets.setdefault(table, []).append(key[TABLE_BYTES.stop :])
    return targets


def authorize(
    principal: Principal,
    permission: Permission,
    message: Any,
    targets: Targets,
    config: ClusterConfig,
) -> Failure | None:
    """Return why the principal may not send the message, or None."""
    scope, access = permission.scope, permission.access
    if principal.is_node and isinstance(message, AnnounceNode):
        return None
    if scope is Scope.COMMAND:
        command = parse_if_valid(message.action, message.fields)
        if isinstance(command, JoinNode) and principal.is_node:
            return None
        if isinstance(command, TableCommand):
            name = command.name
            if isinstance(command, AlterTable) and _may_resize(principal, command, config):
                return None
            if not principal.may_administer(name):
                return deny(principal, access, f"table {name[:64]!r}")
            if isinstance(command, DropTable) and _would_gain(principal, name, config):
                subject = f"the transactional table tx:{name}, to which its grants would pass"
                return deny(principal, access, subject)
            return None
        if isinstance(command, TableRestoreCommand) and _may_overwrite(principal, command):
            return None
    if access > Access.READ and _names_jobs(targets, config):
        access = Access.ADMIN
    if scope is Scope.USER or b"" in principal.prefixes(ALL_TABLES, access):
        return None
    if scope in (Scope.COMMAND, Scope.CLUSTER, Scope.SECURITY):
        return deny(principal, access, "all tables (`*`)")
    for id, keys in targets.items():
        table = config.table_by_id(id)
        if table is None:
            return Failure(Code.UNKNOWN_TABLE, f"no table has the id {id}; list the tables")
        prefixes = principal.prefixes(table.name, access)
        if not prefixes:
            return deny(principal, access, f"table {table.name}")
        if scope is not Scope.CHANGES and not all(key.startswith(prefixes) for key in keys):
            part = "all keys" if b"" in keys else "this key"
            return deny(principal, access, f"{part} of table {table.name}")
    return None


def _names_jobs(targets: Targets, config: ClusterConfig) -> bool:
    return any(table and is_for_jobs(table.name) for table in map(config.table_by_id, targets))


def _may_resize(principal: Principal, command: AlterTable, config: ClusterConfig) -> bool:
    """Return whether a command changes only the N of a transactional table that it administers."""
    if is_for_jobs(command.name):
        return False
    if list(command.options) != ["n"] or config.table(CATALOG) is None:
        return False
    return any(
        grant.access >= Access.ADMIN
        and config.table(grant.table) is None
        and not is_internal(grant.table)
        and ITEMS_PREFIX + shorten_name(grant.table.removeprefix("tx:")) == command.name
        for grant in principal.grants
    )


def _would_gain(principal: Principal, name: str, config: ClusterConfig) -> bool:
    """Return whether dropping a plain table would open a transactional one.

    See design/transactions.md#names-and-grants.
    """
    if is_internal(name) or config.table(name) is None:
        return False
    items = ITEMS_PREFIX + shorten_name(name)
    is_held = principal.find_prefixes((f"tx:{name}", items), Access.ADMIN)
    return config.table(items) is not None and not is_held


def _may_overwrite(principal: Principal, command: TableRestoreCommand) -> bool:
    """Return whether the principal may write every key of the tables that a restore names."""
    return all(b"" in principal.prefixes(name, Access.WRITE) for name in command.tables)


def deny(principal: Principal, access: Access, subject: str) -> Failure:
    """Build a denial. It names no key, because it also goes into the audit log."""
    if access > Access.READ and GATEWAY_JOBS in subject:
        access, subject = Access.ADMIN, f"all tables (`*`), which changing {GATEWAY_JOBS} needs"
    return Failure(
        Code.PERMISSION_DENIED,
        f"{principal.name} has no {access.name.lower()} access to {subject}; "
        "an administrator can run `dynamo role grant`",
    )
