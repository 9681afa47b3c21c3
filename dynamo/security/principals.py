"""Authentication, and each user's grants in a form that is quick to check."""

from collections import defaultdict
from collections.abc import Container, Sequence
from dataclasses import dataclass, field
from hmac import compare_digest
from typing import Final

from dynamo.config import ClusterConfig
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.permissions import Access
from dynamo.model.keys import escape_key
from dynamo.model.system_tables import GATEWAY_JOBS, INDEX_PREFIX, ITEMS_PREFIX
from dynamo.security.access_keys import AccessKey, hash_secret, is_hashed
from dynamo.security.policy import (
    ALL_TABLES,
    Grant,
    Key,
    Membership,
    Policy,
    Role,
    SharedTokens,
    TableLimit,
    User,
    UserLimit,
)

_EVERYTHING: Final = Grant("", Access.ADMIN, ALL_TABLES, b"")
_GATEWAY_TABLES: Final = (ITEMS_PREFIX + GATEWAY_JOBS, INDEX_PREFIX + GATEWAY_JOBS)
"""A gateway runs any job in them with its own grants, so only its equals may change them."""


@dataclass(frozen=True)
class Credentials:
    """What a caller presented. An access key takes precedence over a certificate."""

    user: str = ""
    """The name in a verified client certificate."""
    node: str = ""
    """The name in a verified node certificate."""
    access_key: str = field(default="", repr=False)
    address: str = ""
    problem: str = ""
    """Why the credentials are unusable, if the transport already knows."""


class Principal:
    """An authenticated caller."""

    def __init__(self, name: str, grants: Sequence[Grant] = (), *, is_node: bool = False) -> None:
        self.name, self.grants, self.is_node = name, grants, is_node
        self._prefixes: dict[tuple[str, Access], tuple[bytes, ...]] = {}

    def prefixes(self, table: str, access: Access) -> tuple[bytes, ...]:
        """Return the escaped key prefixes that it may access; the empty one is the whole table.

        `table` is ALL_TABLES or an existing table, which bounds the cache.
        """
        found = self._prefixes.get((table, access))
        if found is None:
            found = self._prefixes[table, access] = self.find_prefixes((table,), access)
        return found

    def may_administer(self, table: str) -> bool:
        """Return whether it may create, alter or drop the table, which need not exist."""
        return bool(self.find_prefixes((table,), Access.ADMIN))

    def find_prefixes(self, names: Container[str], access: Access) -> tuple[bytes, ...]:
        """Like `prefixes`, for a table that has several names and need not exist."""
        if access > Access.READ and any(name in names for name in _GATEWAY_TABLES):
            names, access = (), Access.ADMIN
        return tuple(
            escape_key(grant.prefix)
            for grant in self.grants
            if grant.access >= access and (grant.table in names or grant.table == ALL_TABLES)
        )


class Directory:
    """One version of the policy and the tables, indexed for lookups."""

    def __init__(self, policy: Policy, config: ClusterConfig, *, is_current: bool) -> None:
        self.config, self._is_current = config, is_current
        grants: defaultdict[str, list[Grant]] = defaultdict(list)
        roles = {fact.role for fact in policy.find(Role)}
        for grant in policy.find(Grant):
            grants[grant.role].append(grant)
        granted: dict[str, list[Grant]] = {fact.user: [] for fact in policy.find(User)}
        for membership in policy.find(Membership):
            if membership.user in granted and membership.role in roles:
                granted[membership.user] += grants[membership.role]
        self._users = {user: Principal(user, grants) for user, grants in granted.items()}
        self._admins = {user: Principal(user, [_EVERYTHING]) for user in config.security.admins}
        self._keys = {key.id: key for key in policy.find(Key) if key.user in granted}
        handovers = sorted((fact.until_ms, fact.user) for fact in policy.find(SharedTokens))
        self.shared_tokens_until_ms = {user: until_ms for until_ms, user in handovers}
        self.user_rates: dict[str, int] = {}
        self.table_rates: dict[str, int] = {}
        for limit in sorted(policy.find(UserLimit), key=lambda limit: -limit.per_second):
            self.user_rates[limit.user] = limit.per_second
        for each in sorted(policy.find(TableLimit), key=lambda limit: -limit.per_second):
            self.table_rates[each.table] = each.per_second

    def authenticate(self, credentials: Credentials) -> Principal | Failure:
        """Return the caller, or why it is not authenticated."""
        if credentials.problem:
            return _unauthenticated(credentials.problem)
        if not credentials.access_key:
            if credentials.node:
                return Principal(f"node {credentials.node}", is_node=True)
            if credentials.user in self._admins:
                return self._admins[credentials.user]
            if not credentials.user:
                return _unauthenticated(
                    "no credentials; present a client certificate or an access key"
                )
        if not self._is_current:
            reason = "this node has not confirmed its users and roles with a peer yet; retry"
            return Failure(Code.NOT_SERVING, reason)
        if credentials.access_key:
            return self._authenticate_key(credentials.access_key)
        return self._users.get(credentials.user) or _unauthenticated(
            f"the certificate is for {credentials.user[:64]!r}, which is not a user; an "
            "administrator can run `dynamo user create`"
        )

    def _authenticate_key(self, text: str) -> Principal | Failure:
        try:
            presented = AccessKey.parse(text)
        except InvalidRequest as error:
            return _unauthenticated(str(error))
        key = self._keys.get(presented.id)
        if key is None:
            return _unauthenticated(f"access key {presented.id} is unknown or revoked; use another")
        secret = hash_secret(presented.secret) if is_hashed(key.secret) else presented.secret
        if not compare_digest(key.secret, secret):
            return _unauthenticated(f"the secret of access key {key.id} is wrong; copy it again")
        return self._users[key.user]


def _unauthenticated(reason: str) -> Failure:
    return Failure(Code.UNAUTHENTICATED, reason)
