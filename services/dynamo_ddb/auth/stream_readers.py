"""Who may read the stream of a deleted table (design/transactions.md#reused-names).

Invariant: a grant that is made after a table's deletion does not cover its stream, unless it is on
`*`. Readers are recorded by access key, because the names of users and roles can be reused too.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any

from dynamo_client import LogInfo
from dynamo_ddb.auth.callers import QUALIFIER, Caller

READERS_MAX = 400
"""Keys recorded per stream, newest first, so that 32 streams fit a table's catalog entry."""
_DIGEST_BYTES = 12


def list_readers(policy: Mapping[str, Any], table: str) -> bytes:
    """Encode the keys that a grant on this name lets read its stream, from `Security.describe`."""
    roles = {
        role
        for role, grants in policy["roles"].items()
        if any(
            grant["table"] in (table, QUALIFIER + table) and not grant["prefix"] for grant in grants
        )
    }
    users = [user for user in policy["users"].values() if roles.intersection(user["roles"])]
    keys = sorted((key["created_ms"], key["id"]) for user in users for key in user["keys"])
    return b"".join(_digest(id) for _, id in keys[-READERS_MAX:])


def may_read_former(caller: Caller, log: LogInfo) -> bool:
    """Return whether the caller may see the stream of a deleted table."""
    return is_former_reader(caller, log.readers)


def is_former_reader(caller: Caller, readers: bytes) -> bool:
    """Return whether the caller is among those from `list_readers`, or may read every table."""
    return caller.reads_all_tables or _digest(caller.key_id) in readers


def _digest(key_id: str) -> bytes:
    return blake2b(key_id.encode(), digest_size=_DIGEST_BYTES).digest()
