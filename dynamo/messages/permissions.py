"""What a client needs in order to send a message. `dynamo.security.guard` enforces it."""

from enum import Enum, IntEnum
from typing import Final, NamedTuple


class Access(IntEnum):
    """The levels of a grant. Each includes the lower ones."""

    NONE = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


class Scope(Enum):
    """What a message is about, and which of its fields say so."""

    PUBLIC = "public"
    """Nothing; it needs no authentication."""
    USER = "user"
    """Cluster metadata that every authenticated user may read."""
    ITEM = "item"
    """`table` and `key`."""
    QUEUE = "queue"
    """As ITEM, but a grant on a transactional table counts too, and no rate limit applies."""
    BATCH = "batch"
    """`table`, and the field after it: rows that start with a key."""
    STORED_KEY = "stored key"
    """`key`, an item key."""
    STORED_KEYS = "stored keys"
    """`keys`, item keys."""
    RANGE = "range"
    """The item keys between `after` and `until`."""
    CHANGES = "changes"
    """Some part of `table`; unreadable keys are removed from the response."""
    COMMAND = "command"
    """The table that a table command names; otherwise the cluster."""
    CLUSTER = "cluster"
    """All tables, which takes a grant on `*` without a prefix."""
    SECURITY = "security"
    """As CLUSTER, and enforced in permissive mode too."""


class Permission(NamedTuple):
    """The level of access that a message needs within its scope."""

    scope: Scope
    access: Access
    is_audited: bool = False
    """Whether to record allowed requests too. Denials are always recorded."""


class Need(NamedTuple):
    """The access that a request needs to a transactional table."""

    access: Access
    table: str
    key: bytes | None = b""
    """A partition key. Empty means all keys, and None any one."""
    cost: int = 1
    """The items to count against the rate limits."""


PUBLIC: Final = Permission(Scope.PUBLIC, Access.NONE)
ANY_USER: Final = Permission(Scope.USER, Access.NONE)
READ_ITEM: Final = Permission(Scope.ITEM, Access.READ)
WRITE_ITEM: Final = Permission(Scope.ITEM, Access.WRITE)
QUEUE_FOR_ITEM: Final = Permission(Scope.QUEUE, Access.WRITE)
READ_BATCH: Final = Permission(Scope.BATCH, Access.READ)
WRITE_BATCH: Final = Permission(Scope.BATCH, Access.WRITE)
READ_STORED_KEY: Final = Permission(Scope.STORED_KEY, Access.READ)
READ_STORED_KEYS: Final = Permission(Scope.STORED_KEYS, Access.READ)
READ_RANGE: Final = Permission(Scope.RANGE, Access.READ)
READ_CHANGES: Final = Permission(Scope.CHANGES, Access.READ)
READ_CLUSTER: Final = Permission(Scope.CLUSTER, Access.READ, is_audited=True)
CLUSTER_ADMIN: Final = Permission(Scope.CLUSTER, Access.ADMIN, is_audited=True)
ADMIN_COMMAND: Final = Permission(Scope.COMMAND, Access.ADMIN, is_audited=True)
SECURITY_ADMIN: Final = Permission(Scope.SECURITY, Access.ADMIN, is_audited=True)


def unaudited(permission: Permission) -> Permission:
    """Return the same permission for a message that is sent many times for one action."""
    return permission._replace(is_audited=False)
