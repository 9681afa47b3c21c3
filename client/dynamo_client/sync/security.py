"""The blocking version of `dynamo_client.security`."""

from collections.abc import Iterable, Sequence
from typing import Any

from dynamo.security.access_keys import AccessKey
from dynamo.security.audit.chain import AuditEntry
from dynamo_client import security
from dynamo_client._requests.arguments import as_list
from dynamo_client._runtime.connector import Connector
from dynamo_client.security import AccessLevel, AuditReport, Unconfirmed


class Security:
    """Users, roles, access keys, rate limits and the audit log."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector

    @property
    def _security(self) -> security.Security:
        return self._connector.connection().database.security

    # Generated below this line by tools/generate_sync.py; do not edit.

    def whoami(self) -> dict[str, Any]:
        """Return this connection's `user` (None if anonymous), its `grants` and the node's mode."""
        return self._connector.wait(lambda: self._security.whoami())

    def describe(self) -> dict[str, Any]:
        """Return `users` with their roles and key ids, `roles`, `table_limits` and `admins`."""
        return self._connector.wait(lambda: self._security.describe())

    def create_user(self, user: str, *, roles: Sequence[str] = ()) -> Unconfirmed:
        """Create a user, who logs in with a certificate of that name or with an access key."""
        return self._connector.wait(lambda: self._security.create_user(user, roles=roles))

    def drop_user(self, user: str) -> Unconfirmed:
        """Remove a user and its keys. Its certificates stop working too."""
        return self._connector.wait(lambda: self._security.drop_user(user))

    def add_role(self, user: str, role: str) -> Unconfirmed:
        """Give a user a role."""
        return self._connector.wait(lambda: self._security.add_role(user, role))

    def remove_role(self, user: str, role: str) -> Unconfirmed:
        """Take a role from a user."""
        return self._connector.wait(lambda: self._security.remove_role(user, role))

    def create_key(self, user: str) -> AccessKey:
        """Create an access key. The cluster never returns its secret again."""
        return self._connector.wait(lambda: self._security.create_key(user))

    def revoke_key(self, key: str | AccessKey) -> Unconfirmed:
        """Revoke an access key, given as itself, its id or `ID:SECRET`."""
        return self._connector.wait(lambda: self._security.revoke_key(key))

    def derive_signing_key(self, key_id: str, scope: str) -> dict[str, Any] | None:
        """Return what a gateway needs to verify an AWS Signature Version 4, without the secret.

        `scope` is `DATE/REGION/SERVICE`. The result has the `signing_key`, and the `owner` of the
        access key with its `grants` and `per_second` limit. It is None for an unknown key.
        """
        return self._connector.wait(lambda: self._security.derive_signing_key(key_id, scope))

    def report_denials(
        self, denials: Sequence[tuple[str, str, str, str]], *, omitted: int = 0
    ) -> None:
        """Add a gateway's denials, each (user, address, operation, cause), to an audit log.

        `omitted` counts further denials that the gateway did not keep.
        """
        self._connector.wait(lambda: self._security.report_denials(denials, omitted=omitted))

    def create_role(self, role: str) -> Unconfirmed:
        """Create a role without grants."""
        return self._connector.wait(lambda: self._security.create_role(role))

    def drop_role(self, role: str) -> Unconfirmed:
        """Remove a role, also from its users."""
        return self._connector.wait(lambda: self._security.drop_role(role))

    def grant(
        self, role: str, access: AccessLevel, table: str, *, prefix: str | bytes = b""
    ) -> Unconfirmed:
        """Grant access to a table, or `*` for all, where the partition key starts with `prefix`.

        `write` includes `read`, and `admin` both. The table need not exist yet.
        """
        return self._connector.wait(
            lambda: self._security.grant(role, access, table, prefix=prefix)
        )

    def revoke(
        self, role: str, access: AccessLevel, table: str, *, prefix: str | bytes = b""
    ) -> Unconfirmed:
        """Remove the grant that was made with the same arguments."""
        return self._connector.wait(
            lambda: self._security.revoke(role, access, table, prefix=prefix)
        )

    def limit_user(self, user: str, per_second: int | None) -> Unconfirmed:
        """Limit the items per second that a user may request from each node; None removes it."""
        return self._connector.wait(lambda: self._security.limit_user(user, per_second))

    def limit_table(self, table: str, per_second: int | None) -> Unconfirmed:
        """Limit the items per second that each node serves from a table; None removes it."""
        return self._connector.wait(lambda: self._security.limit_table(table, per_second))

    def read_audit(self, node: str, log: str, *, last: int | None = None) -> list[AuditEntry]:
        """Return a node's `actions` or `denials`, oldest first; with `last`, only that many."""
        return self._connector.wait(lambda: self._security.read_audit(node, log, last=last))

    def verify_audit(self, anchors: Iterable[str] = ()) -> list[AuditReport]:
        """Check the hash chains of all members' logs. An unreachable member is a problem.

        `anchors` come from an earlier call; each log must still contain its anchor.
        """
        return self._connector.wait(
            lambda: self._security.verify_audit(as_list("anchors", anchors))
        )
