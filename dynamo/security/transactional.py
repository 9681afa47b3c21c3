"""What grants and rate limits on a transactional table's own name mean.

    NAME       the plain table of that name if there is one, otherwise the transactional table
    tx:NAME    always the transactional table
    tx.NAME    the table that stores its items: a *direct* grant, which release 0.2.0 needs

Invariant: a grant or a limit on NAME never covers a plain and a transactional table at once.
Creating a plain table never takes a role's access to a transactional one away.

See design/transactions.md#names-and-grants.
"""

from collections.abc import Container, Iterable, Mapping
from hashlib import blake2b
from typing import Any, Final

from dynamo.errors import Code, Failure
from dynamo.messages.permissions import Access, Need
from dynamo.model.keys import escape_key
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, is_internal, shorten_name
from dynamo.security.authorization import deny
from dynamo.security.policy import Grant, Policy
from dynamo.security.principals import Principal

QUALIFIER: Final = "tx:"
READERS_MAX: Final = 400
"""Readers recorded per log, newest first, so that 32 logs fit a table's catalog entry."""
_READER_BYTES: Final = 12


def name_items(table: str) -> str:
    """Return the name of the strong table that holds a transactional table's items."""
    return ITEMS_PREFIX + shorten_name(table)


def qualify(table: str, plain: Container[str]) -> str:
    """Return the shortest name by which grants and limits mean this transactional table."""
    return QUALIFIER + table if table in plain or is_internal(table) else table


def list_names(table: str, plain: Container[str]) -> tuple[str, ...]:
    """Return all the names by which grants mean this transactional table."""
    return qualify(table, plain), QUALIFIER + table, name_items(table)


def find_prefixes(
    principal: Principal, table: str, access: Access, plain: Container[str]
) -> tuple[bytes, ...]:
    """Return the escaped key prefixes of a transactional table that the principal may access."""
    return principal.find_prefixes(list_names(table, plain), access)


def find_stored_prefixes(
    principal: Principal, stored: str, plain: Container[str], access: Access = Access.READ
) -> tuple[bytes, ...]:
    """Return the escaped prefixes of a stored table's keys that the principal may access.

    A grant on a transactional table covers the keys in the table that stores its items.
    """
    names = {stored}
    for grant in principal.grants:
        name = grant.table.removeprefix(QUALIFIER)
        if name_items(name) == stored:
            names.update(list_names(name, plain))
    return principal.find_prefixes(names, access)


def authorize_needs(
    principal: Principal, needs: Iterable[Need], plain: Container[str]
) -> Failure | None:
    """Return why the principal may not make the request, or None."""
    for access, table, key, _ in needs:
        prefixes, name = find_prefixes(principal, table, access, plain), qualify(table, plain)
        if not prefixes:
            return deny(principal, access, f"table {name}")
        if key is not None and not escape_key(key).startswith(prefixes):
            return deny(principal, access, f"{'this key' if key else 'all keys'} of table {name}")
    return None


def check_new_table(name: str, policy: Policy, tables: Container[str]) -> Failure | None:
    """Return a refusal if a new plain table would take over a transactional table's grants."""
    items = name_items(name)
    if name in tables or is_internal(name) or CATALOG not in tables or items not in tables:
        return None
    grants = policy.find(Grant)
    kept = [grant for grant in grants if grant.table in (QUALIFIER + name, items)]
    losers = {
        grant.role
        for grant in grants
        if grant.table == name and not any(_covers(other, grant) for other in kept)
    }
    if not losers:
        return None
    return Failure(
        Code.INVALID_REQUEST,
        f"a plain table {name} would take over the grants of {len(losers)} role(s) on the "
        f"transactional table {name}; choose another name, or first give those roles the same "
        f"grants on {QUALIFIER}{name}",
    )


def _covers(grant: Grant, other: Grant) -> bool:
    is_as_wide = grant.access >= other.access and other.prefix.startswith(grant.prefix)
    return grant.role == other.role and is_as_wide


def resolve_rates(rates: Mapping[str, int], plain: Container[str]) -> dict[str, int]:
    """Return the limits by the name of the table whose requests they count."""
    resolved: dict[str, int] = {}
    for name, rate in rates.items():
        is_stored = name in plain or is_internal(name)
        stored = name if is_stored else name_items(name.removeprefix(QUALIFIER))
        resolved[stored] = min(rate, resolved.get(stored, rate))
    return resolved


def list_readers(policy: Mapping[str, Any], names: Container[str]) -> bytes:
    """Encode who can read a whole table by one of its `names`, given `describe_policy`'s result.

    Readers are recorded by access key, because names can be reused. A certificate has only a name.
    """
    roles = {
        role
        for role, grants in policy["roles"].items()
        if any(grant["table"] in names and not grant["prefix"] for grant in grants)
    }
    users = {name: user for name, user in policy["users"].items() if roles & {*user["roles"]}}
    keys = sorted((key["created_ms"], key["id"]) for user in users.values() for key in user["keys"])
    readers = [*map(name_certificate, users), *(id for _, id in keys)]
    return b"".join(map(_digest, readers[-READERS_MAX:]))


def name_certificate(user: str) -> str:
    """Return the reader that stands for a user's certificates; no key has such an id."""
    return f"user:{user}"


def is_reader(reader: str, readers: bytes) -> bool:
    """Return whether `list_readers` included an access key's id, or a `name_certificate`."""
    return _digest(reader) in readers


def _digest(reader: str) -> bytes:
    return blake2b(reader.encode(), digest_size=_READER_BYTES).digest()
