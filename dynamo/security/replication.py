"""Keeps the policy on every node's disk, and runs the commands that change it.

    command ─▶ change and persist ─▶ PolicyVersion to all ─▶ they fetch, merge, persist, announce

Invariant: a node announces only what it holds durably. Every node announces every change, so the
policy spreads along any path of links. A command is acknowledged once all connected members hold
it, and succeeds only if they are a majority. An addition also waits for their policies, and fails
if one of them has a removal that overrides it.

A node that has just started may have missed a revocation. Until it has caught up with one peer it
is not *current*, and serves only the administrators of cluster.yml. Two new nodes can catch up with
each other, so an empty policy denies a user only once every member has announced one.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from dynamo.component import Component, Handler, OnDurable
from dynamo.config import SecurityConfig
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.messages.events import Disconnect, Effect, Send, Source
from dynamo.messages.security import (
    POLICY_FETCH,
    POLICY_RESPONSE,
    POLICY_STATE,
    POLICY_VERSION,
    PolicyCommand,
    PolicyExport,
    PolicyFetch,
    PolicyImport,
    PolicyQuery,
    PolicyResponse,
    PolicyState,
    PolicyVersion,
    SigningKeyRequest,
    WhoAmI,
)
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import count_nodes
from dynamo.ports import RecordStore
from dynamo.security.access_keys import redact
from dynamo.security.commands import LIMIT_TABLE, Change, Planner, describe_policy
from dynamo.security.peers import Peers
from dynamo.security.policy import (
    EMPTY_POLICY,
    Fact,
    Policy,
    Removal,
    TableLimit,
    Version,
    includes,
)
from dynamo.security.removals import find_overridden, merge_policies, plan_removals
from dynamo.security.signing_keys import describe_signer
from dynamo.security.token_scopes import plan_handovers, remove_handovers
from dynamo.security.transfer import find_leftovers, hash_secrets, plan_import

POLICY: Final = "policy"
"""Metadata name of the encoded policy."""
POLICY_BYTES_MAX: Final = 512 << 10
"""About 2,500 users with a key and a role each. Raising it: each change pauses the nodes longer."""
COMMANDS_MAX: Final = 64
"""Commands that wait for confirmations."""
CONFIRM_MS: Final = 2000.0
"""How long a command waits for connected members, and a node for a peer's policy."""


@dataclass
class _PendingCommand:
    source: Source
    id: int
    version: Version
    until_ms: float
    result: dict[str, Any]
    added: Sequence[Fact]
    confirmations: dict[NodeId, Version] = field(default_factory=dict)
    """The first version with this change that each member announced."""
    is_overridden: bool = False


class PolicyService(Component):
    """One node's copy of the policy. It outlives the per-epoch kernels."""

    def __init__(
        self, peers: Peers, actor: str, store: RecordStore, config: SecurityConfig
    ) -> None:
        """`actor` must be unique to this run of the node."""
        self._peers, self._actor, self.store, self._config = peers, actor, store, config
        self.on_change: Callable[[], None]
        self.was_corrupt = False
        try:
            self.policy = load_policy(store.get_meta)
        except CorruptData:  # Deny everything until peers supply theirs.
            self.policy, self.was_corrupt = EMPTY_POLICY, True
        self._durable = self.policy.version
        self._has_caught_up = peers.needs_no_peer()
        self._has_heard_all = False
        self._announced: dict[NodeId, Version] = {}
        """What each connected peer holds."""
        self._told: set[NodeId] = set()
        self._fetch: tuple[NodeId, float] | None = None
        """The peer whose policy is awaited, and until when."""
        self._commands: list[_PendingCommand] = []

    @property
    def is_current(self) -> bool:
        """Whether this node has caught up with a peer since it started, or has no peers."""
        return self._has_caught_up or self._peers.needs_no_peer()

    @property
    def knows_users(self) -> bool:
        """Whether a user or key that the policy lacks may be reported as unknown."""
        if self.policy.version or self._config.authorization != "required":
            return self.is_current
        return self._has_heard_all or self._peers.needs_no_peer()

    @property
    def is_needed(self) -> bool:
        """Whether requests must be checked: authorization is on, or a table has a rate limit."""
        return self._config.authorization != "disabled" or bool(self.policy.find(TableLimit))

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            PolicyCommand: self._run_command,
            PolicyQuery: self._describe,
            PolicyExport: self._export,
            PolicyImport: self._import,
            WhoAmI: self._describe_anonymous,
            SigningKeyRequest: self._derive_signing_key,
            PolicyVersion: self._on_version,
            PolicyFetch: self._on_fetch,
            PolicyState: self._on_state,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Announce the version on new links, and end overdue fetches and commands."""
        if self._fetch is not None and now_ms >= self._fetch[1]:
            silent, self._fetch = self._fetch[0], None
            self._announced[silent] = self._announced.pop(silent)  # Ask the others first.
        is_in_use = self.policy.version or self._config.authorization != "disabled"
        return [*self._announce(self._peers.links if is_in_use else ()), *self._proceed(now_ms)]

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._announced.pop(node, None)
        self._told.discard(node)
        if self._fetch is not None and self._fetch[0] == node:
            self._fetch = None
        return self._proceed(now_ms)

    def deadline(self) -> float | None:
        due = [command.until_ms for command in self._commands[:1]]
        return min(due if self._fetch is None else [*due, self._fetch[1]], default=None)

    def status(self, now_ms: float) -> dict[str, Any]:
        mode = self._config.authorization
        return {
            "authorization": {"mode": mode, "is_current": mode == "disabled" or self.is_current}
        }

    def _run_command(self, source: Source, message: PolicyCommand, now: Instant) -> list[Effect]:
        try:
            if self._config.authorization == "disabled" and message.action != LIMIT_TABLE:
                raise InvalidRequest(
                    f"authorization is disabled on {self._peers.me}; set security.authorization to "
                    "permissive or required in cluster.yml and restart it"
                )
            planner = Planner(self.policy, self._config.admins, now.wall_ms)
            change = planner.plan(message.action, message.fields)
        except InvalidRequest as error:
            return [_respond(source, message.id, "refused", redact(str(error)))]
        return self._apply(source, message.id, change, {}, now)

    def _export(self, source: Source, message: PolicyExport, now: Instant) -> list[Effect]:
        """Without authorization anybody may ask, so the secrets of earlier users stay here."""
        is_enabled = self._config.authorization != "disabled"
        policy = self.policy if message.with_secrets and is_enabled else hash_secrets(self.policy)
        removals = {dot: fact for dot, fact in policy.facts.items() if isinstance(fact, Removal)}
        result = {"policy": remove_handovers(policy.without_removals).encoded}
        if removals:
            result["removals"] = Policy({}, removals).encoded
        return [_respond(source, message.id, "done", result=result)]

    def _import(self, source: Source, message: PolicyImport, now: Instant) -> list[Effect]:
        is_enabled = self._config.authorization != "disabled"
        if is_enabled and not self.is_current:
            return self._refuse_as_stale(source, message.id)
        try:
            added, skipped = plan_import(
                self.policy,
                Policy.decoded(message.policy),
                self._config.admins,
                has_users=is_enabled,
            )
        except InvalidRequest as error:
            return [_respond(source, message.id, "refused", redact(str(error)))]
        counts = dict(Counter(type(fact).__name__ for fact in added))
        change = Change(added, find_leftovers(self.policy, added))
        return self._apply(source, message.id, change, {"added": counts, "skipped": skipped}, now)

    def _apply(
        self, source: Source, id: int, change: Change, result: dict[str, Any], now: Instant
    ) -> list[Effect]:
        """Adopt a change, and respond with `result` once it is confirmed."""
        if len(self._commands) >= COMMANDS_MAX:
            text = f"{self._peers.me} has too many open commands; retry"
            return [_respond(source, id, "busy", text)]
        policy = self.policy.changed(self._actor, *self._add_tombstones(change))
        if change.added and len(policy.encoded) > POLICY_BYTES_MAX:
            text = f"the policy would exceed {POLICY_BYTES_MAX} bytes; remove unused keys or users"
            if policy.find(Removal):
                text += ", and reconnect or remove any member that is down"
            return [_respond(source, id, "refused", text)]
        added, ended = plan_handovers(self.policy, policy, now.wall_ms)
        if added or ended:
            policy = policy.changed(self._actor, added, ended)
        until_ms = now.monotonic_ms + CONFIRM_MS
        self._commands.append(
            _PendingCommand(source, id, policy.version, until_ms, result, change.added)
        )
        self._adopt(policy)
        return []

    def _add_tombstones(self, change: Change) -> Change:
        """Also collect the earlier ones, if no member can have an addition that missed them."""
        tombstones = plan_removals(*change)
        others = {*self._peers.members(), *self._announced} - {self._peers.me}
        is_stable = all(self._announced.get(node) == self.policy.version for node in others)
        obsolete = self.policy.find(Removal) if is_stable else tombstones
        return Change([*change.added, *tombstones], [*change.removed, *obsolete])

    def _describe(self, source: Source, message: PolicyQuery, now: Instant) -> list[Effect]:
        result = {**describe_policy(self.policy), "admins": self._config.admins}
        return [_respond(source, message.id, "done", result=result)]

    def _describe_anonymous(self, source: Source, message: WhoAmI, now: Instant) -> list[Effect]:
        """The guard adds the user, whom only it knows."""
        result = {"user": None, "grants": (), "authorization": self._config.authorization}
        return [_respond(source, message.id, "done", result=result)]

    def _derive_signing_key(
        self, source: Source, message: SigningKeyRequest, now: Instant
    ) -> list[Effect]:
        if not self.knows_users:  # The key may have been revoked while this node was down.
            return self._refuse_as_stale(source, message.id)
        result = describe_signer(self.policy, message.key_id, message.scope)
        return [_respond(source, message.id, "done", result=result)]

    def _refuse_as_stale(self, source: Source, id: int) -> list[Effect]:
        text = f"{self._peers.me} has not confirmed its users and roles with a peer yet; retry"
        return [_respond(source, id, "busy", text)]

    def _on_version(self, source: NodeId, message: PolicyVersion, now: Instant) -> list[Effect]:
        self._announced[source] = dict(message.version)
        return [*self._announce([source]), *self._proceed(now.monotonic_ms)]

    def _on_fetch(self, source: NodeId, message: PolicyFetch, now: Instant) -> list[Effect]:
        return [Send(source, PolicyState(POLICY_STATE, self.policy.encoded))]

    def _on_state(self, source: NodeId, message: PolicyState, now: Instant) -> list[Effect]:
        try:
            theirs = Policy.decoded(message.policy)
        except InvalidRequest as error:
            return [Disconnect(source, str(error))]
        if not includes(self.policy.version, theirs.version):
            merged = merge_policies(self.policy, theirs, self._actor)
            lost = find_overridden(self.policy, theirs).difference(merged.facts.values())
            for command in self._commands:
                command.is_overridden |= not lost.isdisjoint(command.added)
            self._adopt(merged)
        self._fetch = None
        return self._proceed(now.monotonic_ms)

    def _adopt(self, policy: Policy) -> None:
        self.policy = policy
        self.store.put_meta(POLICY, policy.encoded, OnDurable(partial(self._on_durable, policy)))
        self.on_change()

    def _on_durable(self, policy: Policy, now_ms: float) -> list[Effect]:
        self._durable = policy.version
        self._told.clear()
        return [*self._announce(self._peers.links), *self._finish_commands(now_ms)]

    def _announce(self, nodes: Iterable[NodeId]) -> list[Effect]:
        untold = [node for node in nodes if node not in self._told]
        self._told.update(untold)
        message = PolicyVersion(POLICY_VERSION, tuple(self._durable.items()))
        return [Send(node, message) for node in untold]

    def _proceed(self, now_ms: float) -> list[Effect]:
        """Fetch from one peer that is ahead, and answer the commands that are confirmed."""
        effects = self._finish_commands(now_ms)
        own = self.policy.version
        ahead = [node for node, version in self._announced.items() if not includes(own, version)]
        is_confirmed = self._has_caught_up or any(map(self._peers.can_confirm, self._announced))
        if is_confirmed and not ahead and not self._has_caught_up:
            self._has_caught_up = True
            self.on_change()
        if is_confirmed and not ahead and not self._has_heard_all:
            others = filter(self._peers.can_confirm, self._peers.members())
            if all(each in self._announced or each == self._peers.me for each in others):
                self._has_heard_all = True
                self.on_change()
        if ahead and self._fetch is None:
            self._fetch = ahead[0], now_ms + CONFIRM_MS
            effects.append(Send(ahead[0], PolicyFetch(POLICY_FETCH)))
        return effects

    def _finish_commands(self, now_ms: float) -> list[Effect]:
        members, effects = self._peers.members(), list[Effect]()
        while self._commands:
            command = self._commands[0]
            lacking = [node for node in members if not self._check_confirmation(command, node)]
            if now_ms < command.until_ms and not {self._peers.me, *self._peers.links}.isdisjoint(
                lacking
            ):
                break
            del self._commands[0]
            verdict, text = "done", ""
            if command.is_overridden:
                verdict = "open"
                text = (
                    f"a removal that {self._peers.me} had not seen overrode the change; check "
                    "the users and roles, and repeat it if it is still needed"
                )
            elif 2 * count_nodes(lacking) >= count_nodes(members):
                verdict = "open"
                text = (
                    f"no majority confirmed the change ({', '.join(lacking)} did not); it is in "
                    f"effect on {self._peers.me} and spreads when they reconnect"
                )
            result = {**command.result, "unconfirmed": tuple(lacking)}
            effects.append(_respond(command.source, command.id, verdict, text, result))
        return effects

    def _check_confirmation(self, command: _PendingCommand, node: NodeId) -> bool:
        """Return whether a member has the change, and no unknown removal that may override it."""
        held = self._durable if node == self._peers.me else self._announced.get(node, {})
        if not includes(held, command.version):
            return False
        first = command.confirmations.setdefault(node, held)
        return not command.added or includes(self.policy.version, first)


def load_policy(get_meta: Callable[[str], bytes | None]) -> Policy:
    """Return a store's policy. Raises CorruptData."""
    data = get_meta(POLICY)
    return Policy.decoded(data) if data else EMPTY_POLICY


def _respond(
    to: Source, id: int, verdict: str, text: str = "", result: dict[str, Any] | None = None
) -> Send:
    return Send(to, PolicyResponse(POLICY_RESPONSE, id, verdict, text, result or {}))
