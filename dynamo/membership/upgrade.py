"""Raise the cluster's active protocol version (design/membership.md#rolling-upgrades).

Invariant: a version is active on a node only if every member supported it and either an operator
finalized the upgrade or every member was bootstrapped with it. The version never decreases, so
nodes merge it by maximum and need no consensus. It is logged before anything in a new format is.
"""

from collections.abc import Callable, Sequence
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import CorruptData, IncompatiblePeer, InvalidRequest
from dynamo.messages.events import Disconnect, Effect, Send
from dynamo.messages.membership import PROTOCOL_STATE, ProtocolState
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import one_per_node
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN, V_COMPRESSION, V_FINALIZE, ProtocolVersions

ACTIVE_PROTOCOL = "active protocol"
BOOTSTRAP_PROTOCOL = "bootstrap protocol"
"""Metadata names. A store without them is at PROTOCOL_MIN."""


def has_protocol_10(get_meta: Callable[[str], bytes | None]) -> bool:
    """Return whether a store's metadata rules out a rollback to protocol 9."""
    return int(get_meta(ACTIVE_PROTOCOL) or PROTOCOL_MIN) >= V_COMPRESSION


class UpgradeManager(Component):
    """One node's view of the protocol versions, kept across ring epochs."""

    def __init__(
        self,
        me: NodeId,
        store: RecordStore,
        members: Callable[[], Sequence[NodeId]],
    ) -> None:
        """Raises IncompatiblePeer if the store was finalized by a newer release."""
        self._me, self._store, self._members = me, store, members
        self.versions = ProtocolVersions(self._load(ACTIVE_PROTOCOL))
        if self.versions.active > PROTOCOL_MAX:
            raise IncompatiblePeer(
                f"the data of {me} uses protocol {self.versions.active}, but this release supports "
                f"up to {PROTOCOL_MAX}; install the newer release again"
            )
        try:
            bootstrap = self._load(BOOTSTRAP_PROTOCOL)
        except CorruptData:  # no reason to discard the store: at worst an operator must finalize
            bootstrap = PROTOCOL_MIN
        self._bootstrapped = {me: min(bootstrap, PROTOCOL_MAX)}
        self._announced: set[NodeId] = set()

    def bootstrap(self) -> None:
        """Record a founding member's first start. Call it before any link is open."""
        self._store.put_meta(BOOTSTRAP_PROTOCOL, b"%d" % PROTOCOL_MAX)
        self._bootstrapped[self._me] = PROTOCOL_MAX
        self._activate(self._bootstrap_version())

    def finalize(self, reply: Send) -> list[Effect]:
        """Activate this release's version, and send `reply` once that is durable.

        Raises InvalidRequest if a member is unreachable or runs an older release.
        """
        if self.versions.active < PROTOCOL_MAX and (blockers := self._blockers()):
            raise InvalidRequest(
                f"cannot finalize protocol {PROTOCOL_MAX}: {', '.join(blockers)}; "
                "every member must be running the new release"
            )
        effects = self._activate(PROTOCOL_MAX)
        self._store.put_meta(ACTIVE_PROTOCOL, b"%d" % PROTOCOL_MAX, OnDurable(lambda _: [reply]))
        return effects

    def handlers(self) -> dict[type[Any], Handler]:
        """Return the handler for peers' announcements."""
        return {ProtocolState: self._merge}

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Announce this node's versions on new links."""
        return self._announce()

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        """Forget a peer's versions: it may return with another release."""
        self.versions.links.pop(node, None)
        self._bootstrapped.pop(node, None)
        self._announced.discard(node)
        return []

    def status(self, now_ms: float) -> dict[str, Any]:
        """Report the active and the newest supported version."""
        return {"protocol": {"active": self.versions.active, "supported": PROTOCOL_MAX}}

    def _load(self, name: str) -> int:
        return int(self._store.get_meta(name) or PROTOCOL_MIN)

    def _bootstrap_version(self) -> int:
        members = self._members()
        if len(self._bootstrapped) < len(members):  # saves a pass over them for each new link
            return PROTOCOL_MIN
        return min(self._bootstrapped.get(node, PROTOCOL_MIN) for node in members)

    def _blockers(self) -> list[str]:
        links = self.versions.links
        others = (node for node in self._members() if node != self._me)
        return [
            f"{node} supports only protocol {links[node]}"
            if node in links
            else f"{node} is unreachable"
            for node in one_per_node(at for at in others if links.get(at, 0) < PROTOCOL_MAX)
        ]

    def _merge(self, source: NodeId, message: ProtocolState, now: Instant) -> list[Effect]:
        if message.active > PROTOCOL_MAX:
            return [Disconnect(source, f"{self._me} does not support protocol {message.active}")]
        self._bootstrapped[source] = min(message.bootstrap, PROTOCOL_MAX)
        if self.versions.active == PROTOCOL_MAX:
            return []
        return self._activate(max(message.active, self._bootstrap_version()))

    def _activate(self, version: int) -> list[Effect]:
        if version <= self.versions.active:
            return []
        self._store.put_meta(ACTIVE_PROTOCOL, b"%d" % version)
        self.versions.active = version
        self._announced.clear()
        return self._announce()

    def _announce(self) -> list[Effect]:
        active = self.versions.active
        state = ProtocolState(PROTOCOL_STATE, active, self._bootstrapped[self._me])
        effects: list[Effect] = []
        for node, version in self.versions.links.items():
            if node in self._announced:
                continue
            self._announced.add(node)
            if version < active:
                effects.append(Disconnect(node, f"protocol {active} is active; upgrade {node}"))
            elif version >= V_FINALIZE:
                effects.append(Send(node, state))
        return effects
