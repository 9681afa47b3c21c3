"""Turns a policy command into the facts to add and remove, and describes a policy.

create user  USER ROLES              drop user    USER
create role  ROLE                    drop role    ROLE
add role     USER ROLE               remove role  USER ROLE
grant        ROLE ACCESS TABLE PREFIX    revoke   the same
create key   USER ID:SECRET          revoke key   ID
limit user   USER PER_SECOND         limit table  TABLE PER_SECOND    (0 removes the limit)
"""

import re
from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
from dynamo.messages.permissions import Access
from dynamo.security.access_keys import AccessKey, is_hashed, is_storable
from dynamo.security.policy import (
    ALL_TABLES,
    Fact,
    Grant,
    Key,
    Membership,
    Policy,
    Role,
    TableLimit,
    User,
    UserLimit,
)
from dynamo.security.transactional import QUALIFIER

PREFIX_BYTES_MAX: Final = 1024
RATE_MAX: Final = 1_000_000_000
LIMIT_TABLE: Final = "limit table"
POLICY_ACTIONS: Final = (
    "create user",
    "drop user",
    "create role",
    "drop role",
    "add role",
    "remove role",
    "grant",
    "revoke",
    "create key",
    "revoke key",
    "limit user",
    LIMIT_TABLE,
)
"""A node refuses any other action."""
_TRANSACTIONAL_TABLE: Final = re.compile(rf"(?:{QUALIFIER})?[a-zA-Z0-9_.-]{{1,255}}")


class Change(NamedTuple):
    added: Sequence[Fact] = ()
    removed: Sequence[Fact] = ()


class Planner:
    """Validates commands against one version of the policy."""

    def __init__(self, policy: Policy, admins: Collection[str], wall_ms: int) -> None:
        """`admins` are the administrators of cluster.yml."""
        self._policy, self._admins, self._wall_ms = policy, admins, wall_ms

    def plan(self, action: str, fields: tuple[Any, ...]) -> Change:
        """Return the command's change. Raises InvalidRequest."""
        match action if action in POLICY_ACTIONS else None, fields:
            case "create user", [str(user), tuple(roles)] if all(type(r) is str for r in roles):
                return self._create_user(user, roles)
            case "drop user", [str(user)]:
                return Change(removed=self._about("user", self._existing_user(user)))
            case "create role", [str(role)]:
                return self._create("role", role, Role(role))
            case "drop role", [str(role)]:
                return Change(removed=self._about("role", self._existing_role(role)))
            case "add role", [str(user), str(role)]:
                return self._set(Membership(self._existing_user(user), self._existing_role(role)))
            case "remove role", [str(user), str(role)]:
                membership = Membership(self._existing_user(user), role)
                return self._remove(membership, f"{user} has no role {role[:64]!r}", "user")
            case "grant" | "revoke", [str(role), str(access), str(table), bytes(prefix)]:
                grant = _parse_grant(self._existing_role(role), access, table, prefix)
                if action == "grant":
                    return self._set(grant)
                return self._remove(grant, f"{role} has no grant of {format_grant(grant)}", "role")
            case "create key", [str(user), str(text)]:
                return self._create_key(self._existing_user(user), AccessKey.parse(text))
            case "revoke key", [str(id)]:
                return self._revoke_key(id)
            case "limit user", [str(user), int(rate)]:
                limits = [each for each in self._policy.find(UserLimit) if each.user == user]
                return _replace_limit(limits, UserLimit(self._existing_user(user), int(rate)))
            case "limit table", [str(table), int(rate)]:
                _check_table(table)
                limited = [each for each in self._policy.find(TableLimit) if each.table == table]
                return _replace_limit(limited, TableLimit(table, int(rate)))
        types = ", ".join(type(field).__name__ for field in fields[:8])
        raise InvalidRequest(f"{action[:64]!r} with arguments ({types}) is not a policy command")

    def _create_user(self, user: str, roles: Sequence[str]) -> Change:
        self._reject_admin(user)
        memberships = [Membership(user, self._existing_role(role)) for role in dict.fromkeys(roles)]
        change = self._create("user", user, User(user))
        return change._replace(added=[*change.added, *memberships])

    def _create(self, noun: str, name: str, fact: Fact) -> Change:
        _check_name(noun, name)
        if fact in self._policy:
            raise InvalidRequest(f"{noun} {name} already exists; choose another name")
        # Remove the known leftovers of changes that were concurrent with dropping this name.
        return Change([fact], self._about(noun, name))

    def _create_key(self, user: str, key: AccessKey) -> Change:
        if any(each.id == key.id for each in self._policy.find(Key)):
            raise InvalidRequest(f"access key {key.id} already exists; generate another")
        return Change([Key(user, key.id, key.secret, self._wall_ms)])

    def _revoke_key(self, id: str) -> Change:
        keys = [key for key in self._policy.find(Key) if key.id == id]
        if not keys:
            raise InvalidRequest(f"no access key has the id {id[:64]!r}; see `dynamo user list`")
        return Change(removed=keys)

    def _set(self, fact: Fact) -> Change:
        return Change([fact], [fact])

    def _remove(self, fact: Fact, problem: str, noun: str) -> Change:
        if fact not in self._policy:
            raise InvalidRequest(f"{problem}; see `dynamo {noun} list`")
        return Change(removed=[fact])

    def _about(self, noun: str, name: str) -> list[Fact]:
        return [fact for fact in self._policy.facts.values() if getattr(fact, noun, None) == name]

    def _existing_user(self, user: str) -> str:
        if User(user) not in self._policy:
            self._reject_admin(user)
            raise InvalidRequest(f"unknown user {user[:64]!r}; see `dynamo user list`")
        return user

    def _existing_role(self, role: str) -> str:
        if Role(role) not in self._policy:
            raise InvalidRequest(f"unknown role {role[:64]!r}; see `dynamo role list`")
        return role

    def _reject_admin(self, user: str) -> None:
        if user in self._admins:
            raise InvalidRequest(
                f"{user} is in security.admins of cluster.yml: it logs in by certificate and "
                "cannot be changed by a command; use another user"
            )


def check_fact(fact: Fact) -> None:
    """Raise InvalidRequest unless some command could have added the fact."""
    for noun in ("user", "role"):
        if (name := getattr(fact, noun, None)) is not None:
            _check_name(noun, name)
    match fact:
        case Grant(role, access, table, prefix):
            _parse_grant(role, access.name.lower(), table, prefix)
        case Key(user, id, secret) if not is_storable(id, secret):
            raise InvalidRequest(f"an access key of {user} is malformed; use another backup")
        case UserLimit(_, rate) | TableLimit(_, rate) if not 1 <= rate <= RATE_MAX:
            raise InvalidRequest(f"a rate of {rate} must be 1 to {RATE_MAX:,}")
        case TableLimit(table):
            _check_table(table)


def describe_policy(policy: Policy) -> dict[str, Any]:
    """Return the users, roles and table limits, without secrets."""
    users: dict[str, Any] = {
        user: {"roles": [], "keys": [], "per_second": None}
        for user in sorted(fact.user for fact in policy.find(User))
    }
    roles: dict[str, Any] = {role: [] for role in sorted(fact.role for fact in policy.find(Role))}
    tables: dict[str, int] = {}
    for fact in sorted(set(policy.facts.values()), key=repr):
        match fact:
            case Membership(user, role) if user in users and role in roles:
                users[user]["roles"].append(role)
            case Key(user) if user in users:
                hashed = {"is_hashed": True} if is_hashed(fact.secret) else {}
                users[user]["keys"].append({"id": fact.id, "created_ms": fact.created_ms, **hashed})
            case Grant(role) if role in roles:
                roles[role].append(describe_grant(fact))
            case UserLimit(user, rate) if user in users:  # Of concurrent limits, the lowest holds.
                users[user]["per_second"] = min(rate, users[user]["per_second"] or rate)
            case TableLimit(table, rate):
                tables[table] = min(rate, tables.get(table, rate))
    return {"users": users, "roles": roles, "table_limits": tables}


def describe_grant(grant: Grant) -> dict[str, Any]:
    """Return a grant as it appears in responses."""
    return {"access": grant.access.name.lower(), "table": grant.table, "prefix": grant.prefix}


def format_grant(grant: Grant) -> str:
    """Return a grant as a phrase, such as `read on cart`."""
    prefix = f" with prefix {grant.prefix[:64].decode(errors='replace')!r}" if grant.prefix else ""
    return f"{grant.access.name.lower()} on {grant.table}{prefix}"


def _parse_grant(role: str, access: str, table: str, prefix: bytes) -> Grant:
    if access not in ("read", "write", "admin"):
        raise InvalidRequest(f"access {access[:64]!r} must be read, write or admin")
    if table != ALL_TABLES:
        _check_table(table)
    if len(prefix) > PREFIX_BYTES_MAX:
        raise InvalidRequest(f"the prefix has {len(prefix)} bytes; use at most {PREFIX_BYTES_MAX}")
    if prefix and access == "admin":
        raise InvalidRequest("admin applies to whole tables; omit the prefix or grant write")
    return Grant(role, Access[access.upper()], table, prefix)


def _replace_limit(old: Sequence[Fact], new: UserLimit | TableLimit) -> Change:
    if not 0 <= new.per_second <= RATE_MAX:
        raise InvalidRequest(f"a rate of {new.per_second} must be 1 to {RATE_MAX:,}, or 0 for none")
    return Change([new] if new.per_second else [], old)


def _check_table(name: str) -> None:
    if not _TRANSACTIONAL_TABLE.fullmatch(name):
        raise InvalidRequest(
            f"the table name {name[:64]!r} must be 1 to 255 letters, digits, `.`, `_` or `-`"
        )


def _check_name(noun: str, name: str) -> None:
    try:
        check_name(f"{noun} name", name[:64])
    except ConfigError as error:
        raise InvalidRequest(str(error)) from None
