"""The one place where client messages are authenticated, authorized, rate limited and audited.

    native link, gRPC or HTTP call ─▶ admit ─▶ core ─▶ review ─▶ caller

Invariant: a session caches its principal only for one `Directory`. A change of the policy or the
tables replaces the directory, so it applies to the next message of every open connection.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from dynamo.config import ClusterConfig
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages import topics  # noqa: F401 (declares every message)
from dynamo.messages.admin.codec import parse_if_valid
from dynamo.messages.admin.commands import CreateTable
from dynamo.messages.kv import (
    REPLICA_REFUSED,
    ReplicaRefused,
    RequestExpired,
    StatusResponse,
    failed,
)
from dynamo.messages.membership import AdminRequest, AdminResponse
from dynamo.messages.permissions import Access, Need, Scope
from dynamo.messages.registry import SPECS, Message, parse
from dynamo.messages.security import PolicyResponse
from dynamo.messages.stream import WatchResponse
from dynamo.metrics import Metrics
from dynamo.model.keys import escape_key, table_of_key
from dynamo.model.types import Instant
from dynamo.security import transactional
from dynamo.security.audit.service import AuditService
from dynamo.security.authorization import TABLE_BYTES, Targets, authorize, deny, find_targets
from dynamo.security.commands import describe_grant, describe_policy
from dynamo.security.policy import ALL_TABLES
from dynamo.security.principals import Credentials, Directory, Principal
from dynamo.security.rate_limits import Bucket, charge, update_buckets
from dynamo.security.replication import PolicyService
from dynamo.security.shortcuts import Shortcut, all_take_shortcuts, find_shortcuts
from dynamo.security.token_scopes import HANDOVER_MS, update_sharing_end_ms

REVIEWED: Final = frozenset(
    {AdminResponse, PolicyResponse, RequestExpired, StatusResponse, WatchResponse}
)
"""The responses that must pass through `Guard.review`."""
OPEN_COMMANDS_MAX: Final = 64
"""Commands per session whose verdict is awaited for the audit log."""


class AuthSession:
    """One connection or call."""

    __slots__ = ("commands", "credentials", "directory", "principal", "shortcuts")

    def __init__(self, credentials: Credentials) -> None:
        self.credentials = credentials
        self.directory: Directory | None = None
        self.principal: Principal | Failure = Failure(Code.UNAUTHENTICATED)
        self.shortcuts: dict[int, Shortcut] = {}
        self.commands: dict[int, str] = {}

    @property
    def user(self) -> str:
        """The authenticated name as of the last check, or an empty string."""
        return self.principal.name if isinstance(self.principal, Principal) else ""


class Guard:
    """Enforces the policy on one node."""

    def __init__(
        self,
        policies: PolicyService,
        audit: AuditService,
        metrics: Metrics,
        config: ClusterConfig,
        epoch: int,
        now: Callable[[], Instant],
    ) -> None:
        self._policies, self._audit, self._metrics, self._now = policies, audit, metrics, now
        self._mode = config.security.authorization
        self.is_enforcing = self._mode == "required"
        self._sharing_end_ms = update_sharing_end_ms(
            policies.store, now().wall_ms, is_enforcing=self.is_enforcing
        )
        self._user_buckets: dict[str, Bucket] = {}
        self._table_buckets: dict[str, Bucket] = {}
        self.charge: Callable[[Sequence[tuple[Bucket, int]], float], Failure | None] = charge
        """Takes tokens. The workers of one node replace it, to share their buckets."""
        policies.on_change = self._rebuild
        self.use_tables(config, epoch)

    def use_tables(self, config: ClusterConfig, epoch: int) -> None:
        """Switch to the tables of a new ring epoch."""
        self._config, self._epoch = config, epoch
        self._names = frozenset(table.name for table in config.tables)
        self._rebuild()

    def open_session(self, credentials: Credentials) -> AuthSession:
        """Return the state to keep for a caller."""
        return AuthSession(credentials)

    def is_unauthenticated(self, session: AuthSession) -> bool:
        """Return whether `authenticate` would raise, without recording a denial."""
        return self._mode == "required" and isinstance(self._identify(session), Failure)

    def authenticate(self, session: AuthSession) -> None:
        """Raise Unauthenticated or Unavailable unless the caller may read cluster metadata."""
        principal = self._identify(session)
        if isinstance(principal, Failure) and self._mode == "required":
            self._record_denial(session, "authenticate", principal, is_enforced=True)
            raise principal.error()

    def admit(
        self, session: AuthSession, messages: list[Message]
    ) -> tuple[list[Message], list[Message]]:
        """Return the messages for the core, and the responses to the others.

        Raises ProtocolViolation for a malformed message or one that only nodes may send.
        """
        if session.directory is not self._directory:
            self._identify(session)
        if all_take_shortcuts(session.shortcuts, messages):
            return messages, []
        accepted: list[Message] = []
        responses: list[Message] = []
        for raw in messages:
            message: Any = parse(raw)
            failure = self.check(session, message)
            if failure is None:
                accepted.append(raw)
            elif SPECS[raw[0]].epoch_check:  # The client then asks a coordinator.
                responses.append(ReplicaRefused(REPLICA_REFUSED, message.id, failure.message))
            elif "id" in message._fields:
                responses.append(failed(message.id, failure))
        return accepted, responses

    def check(self, session: AuthSession, message: Any, is_paid: bool = False) -> Failure | None:
        """Return why a parsed message is refused, or count it against the rate limits.

        `is_paid` marks a further message of an operation that has been counted.
        """
        spec, principal = SPECS[message.kind], self._identify(session)
        permission = spec.permission
        if permission is None or not spec.from_clients:
            reason = f"{type(message).__name__} is not allowed on this connection"
            if self._mode != "disabled":
                denial = Failure(Code.PERMISSION_DENIED, reason)
                self._record_denial(session, _name_action(message), denial, is_enforced=True)
            raise ProtocolViolation(reason)
        if permission.scope is Scope.PUBLIC:
            return None
        targets = find_targets(permission.scope, message)
        if self._mode != "disabled":
            if isinstance(principal, Failure):
                failure: Failure | None = principal
            elif permission.scope is Scope.QUEUE:
                failure = self._authorize_queue(principal, permission.access, message)
            else:
                failure = authorize(principal, permission, message, targets, self._config)
            if failure is not None:
                is_enforced = self._mode == "required" or permission.scope is Scope.SECURITY
                self._record_denial(session, _name_action(message), failure, is_enforced)
                if is_enforced:
                    return self._blame_stale_ring(message, failure)
            if isinstance(message, AdminRequest) and (refusal := self._check_creation(message)):
                self._record(session, message.action, "refused", refusal.message)
                return refusal
            if permission.is_audited:
                self._record_request(session, message)
        return self._charge(session.user, targets) if targets and not is_paid else None

    def check_needs(
        self, session: AuthSession, action: str, needs: Sequence[Need]
    ) -> Failure | None:
        """Do what `check` does, for a request to transactional tables."""
        principal = self._identify(session)
        if self._mode != "disabled":
            if isinstance(principal, Failure):
                failure: Failure | None = principal
            else:
                failure = transactional.authorize_needs(principal, needs, self._names)
            if failure is not None:
                self._record_denial(session, action, failure, self.is_enforcing)
                if self.is_enforcing:
                    return failure
        counts = [(transactional.name_items(need.table), need.cost) for need in needs if need.cost]
        return self._take_tokens(session.user, counts)

    def find_principal(self, session: AuthSession) -> Principal | None:
        """Return the authenticated caller, if authorization is on."""
        principal = self._identify(session)
        return principal if self._mode != "disabled" and isinstance(principal, Principal) else None

    def may_see(self, session: AuthSession, table: str) -> bool:
        """Return whether the caller may read some part of a transactional table."""
        principal = self.find_principal(session)
        return not self.is_enforcing or bool(
            principal and transactional.find_prefixes(principal, table, Access.READ, self._names)
        )

    def has_shared_tokens(self, user: str) -> bool:
        """Return whether a user left the shared namespace so recently that a token may be there."""
        until_ms = self._directory.shared_tokens_until_ms.get(user, 0)
        return self._now().wall_ms < max(until_ms, self._sharing_end_ms + HANDOVER_MS)

    def list_readers(self, table: str) -> bytes:
        """Encode who may read the whole of a transactional table now."""
        policy = describe_policy(self._policies.policy)
        return transactional.list_readers(policy, transactional.list_names(table, self._names))

    def record_action(self, session: AuthSession, action: str, result: str, detail: str) -> None:
        """Add an entry to the audit log, if authorization is on."""
        if self._mode != "disabled":
            self._record(session, action, result, detail)

    def review(self, session: AuthSession, response: Any) -> Any:
        """Return a response as the caller may see it now, and audit the verdict of a command."""
        if self._mode == "disabled":
            return response
        if isinstance(response, StatusResponse):
            return response._replace(status=self.redact_status(session, response.status))
        if isinstance(response, WatchResponse):
            return self._filter_changes(session, response)
        if (action := session.commands.pop(response.id, None)) is not None:
            if isinstance(response, RequestExpired):
                self._record(session, action, "refused", "the request arrived too late")
            else:
                self._record(session, action, response.verdict, response.text)
        elif isinstance(response, PolicyResponse) and "user" in response.result:
            principal = self._identify(session)
            if isinstance(principal, Principal):
                grants = [describe_grant(grant) for grant in principal.grants]
                response.result.update(user=principal.name, grants=grants)
        return response

    def redact_status(self, session: AuthSession, status: dict[str, Any]) -> dict[str, Any]:
        """Return a node's status without the hot keys that the caller may not read."""
        if self._mode != "required" or "hottest" not in status:
            return status
        hottest = [
            item
            for item in status["hottest"]
            if escape_key(item["key"]).startswith(self.find_shown_prefixes(session, item["table"]))
        ]
        return {**status, "hottest": hottest}

    def find_shown_prefixes(self, session: AuthSession, table: str) -> tuple[bytes, ...]:
        """Return the escaped prefixes of a stored table's keys that reports may show the caller."""
        if not self.is_enforcing:
            return (b"",)
        principal = self.find_principal(session)
        return (
            transactional.find_stored_prefixes(principal, table, self._names) if principal else ()
        )

    def may_see_callers(self, session: AuthSession) -> bool:
        """Return whether reports may name other users and their addresses."""
        principal = self.find_principal(session)
        is_admin = principal is not None and b"" in principal.prefixes(ALL_TABLES, Access.ADMIN)
        return is_admin or not self.is_enforcing

    def _rebuild(self) -> None:
        policies = self._policies
        self.is_active: bool = policies.is_needed
        """Whether messages must pass through `admit`."""
        directory = Directory(policies.policy, self._config, is_current=policies.knows_users)
        self._directory = directory
        self._shortcuts: dict[Principal, dict[int, Shortcut]] = {}
        self._user_buckets = update_buckets(self._user_buckets, "user", directory.user_rates)
        rates = transactional.resolve_rates(directory.table_rates, self._names)
        self._table_buckets = update_buckets(self._table_buckets, "table", rates)

    def _identify(self, session: AuthSession) -> Principal | Failure:
        if session.directory is not self._directory:
            principal = self._directory.authenticate(session.credentials)
            session.directory, session.principal, session.shortcuts = self._directory, principal, {}
            if isinstance(principal, Principal) and principal.grants:
                if principal not in self._shortcuts:
                    self._shortcuts[principal] = self._find_shortcuts(principal)
                session.shortcuts = self._shortcuts[principal]
        return session.principal

    def _find_shortcuts(self, principal: Principal) -> dict[int, Shortcut]:
        if principal.name in self._user_buckets:
            return {}
        tables = [each for each in self._config.tables if each.name not in self._table_buckets]
        return find_shortcuts(principal, tables)

    def _check_creation(self, request: AdminRequest) -> Failure | None:
        command = parse_if_valid(request.action, request.fields)
        if not isinstance(command, CreateTable):
            return None
        return transactional.check_new_table(command.name, self._policies.policy, self._names)

    def _authorize_queue(
        self, principal: Principal, access: Access, message: Any
    ) -> Failure | None:
        table = self._config.table_by_id(message.table)
        if table is None:
            return Failure(Code.UNKNOWN_TABLE, f"no table has the id {message.table}")
        prefixes = transactional.find_stored_prefixes(principal, table.name, self._names, access)
        if escape_key(message.key).startswith(prefixes):
            return None
        return deny(principal, access, f"this key of table {table.name}")

    def _readable(self, session: AuthSession, table: str) -> tuple[bytes, ...]:
        principal = self._identify(session)
        return principal.prefixes(table, Access.READ) if isinstance(principal, Principal) else ()

    def _filter_changes(self, session: AuthSession, page: WatchResponse) -> Message:
        """A long poll may outlast a revocation, and reports keys outside the caller's prefixes."""
        if self._mode != "required" or not page.keys:
            return page
        if (table := self._config.table_by_id(table_of_key(page.keys[0]))) is None:
            return failed(page.id, Failure(Code.UNKNOWN_TABLE, "the watched table was dropped"))
        prefixes = self._readable(session, table.name)
        if not prefixes:
            principal = self._identify(session)
            if isinstance(principal, Principal):
                return failed(page.id, deny(principal, Access.READ, "the table"))
            return failed(page.id, principal)
        kept = [
            at for at, key in enumerate(page.keys) if key.startswith(prefixes, TABLE_BYTES.stop)
        ]
        marks = tuple(page.marks[at] for at in kept) if page.marks else ()
        return page._replace(keys=tuple(page.keys[at] for at in kept), marks=marks)

    def _blame_stale_ring(self, message: Any, failure: Failure) -> Failure:
        """The client may know a table that this node does not know yet."""
        if failure.code is Code.UNKNOWN_TABLE and getattr(message, "epoch", 0) > self._epoch:
            return Failure(Code.WRONG_RING, f"the ring has epoch {self._epoch} here; retry")
        return failure

    def _charge(self, user: str, targets: Targets) -> Failure | None:
        tables = [(self._config.table_by_id(id), len(keys)) for id, keys in targets.items()]
        return self._take_tokens(user, [(table.name if table else "", n) for table, n in tables])

    def _take_tokens(self, user: str, counts: Sequence[tuple[str, int]]) -> Failure | None:
        costs: list[tuple[Bucket, int]] = []
        for table, count in counts:
            buckets = self._user_buckets.get(user), self._table_buckets.get(table)
            costs += [(bucket, count) for bucket in buckets if bucket]
        failure = self.charge(costs, self._now().monotonic_ms) if costs else None
        self._metrics.requests_rate_limited += failure is not None
        return failure

    def _record_request(self, session: AuthSession, message: Any) -> None:
        action = _name_action(message)
        is_command = "action" in message._fields
        if is_command:
            if len(session.commands) >= OPEN_COMMANDS_MAX:
                del session.commands[next(iter(session.commands))]
            session.commands[message.id] = action
        self._record(session, action, "requested", repr(list(message.fields)) if is_command else "")

    def _record(self, session: AuthSession, action: str, result: str, detail: str) -> None:
        address = session.credentials.address
        self._audit.record_action(session.user, address, action, result, detail, self._now())

    def _record_denial(
        self, session: AuthSession, action: str, failure: Failure, is_enforced: bool
    ) -> None:
        if failure.code is Code.UNAUTHENTICATED:
            self._metrics.requests_unauthenticated += 1
        elif failure.code is Code.PERMISSION_DENIED:
            self._metrics.requests_denied += 1
        else:
            return
        result, cause = "denied" if is_enforced else "would deny", failure.message.partition(";")[0]
        address = session.credentials.address
        self._audit.record_denial(session.user, address, action, result, cause, self._now())


def _name_action(message: Any) -> str:
    """Return a command's action, or the words of the message's class name."""
    action: str = getattr(message, "action", "")
    return action[:64] or re.sub(r"(?<=.)(?=[A-Z])", " ", type(message).__name__).lower()
