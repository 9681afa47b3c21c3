"""Raise the cluster's active protocol version (design/membership.md#rolling-upgrades).

Invariant: a version is stored on a node only if an operator finalized it while every member
supported it, a majority of the voters was bootstrapped with it, or it is the floor and the node
has waited for its cluster (`dynamo_node.runtime.older_store`). The version never decreases, so
nodes merge it by maximum and need no consensus. It is logged before anything in a new format is.

A new store has no version until it learns one. Its node works at the floor, but announces only
what it has stored, so that it raises nobody's version.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import CorruptData, IncompatiblePeer, InvalidRequest
from dynamo.membership.topology import Topology
from dynamo.messages.events import Disconnect, Effect, Send
from dynamo.messages.membership import PROTOCOL_STATE, ProtocolState
from dynamo.model.majorities import is_majority
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import one_per_node
from dynamo.ports import RecordStore
from dynamo.protocol import (
    OLDEST_RELEASE,
    PROTOCOL_MAX,
    PROTOCOL_MIN,
    UNRECORDED_PROTOCOL,
    ProtocolVersions,
)

ACTIVE_PROTOCOL = "active protocol"
BOOTSTRAP_PROTOCOL = "bootstrap protocol"
"""Metadata names."""

type ReadMeta = Callable[[str], bytes | None]


def load_protocol(get_meta: ReadMeta) -> int:
    """Return the active version that a store has recorded."""
    return int(get_meta(ACTIVE_PROTOCOL) or UNRECORDED_PROTOCOL)


def load_bootstrap_protocol(get_meta: ReadMeta) -> int:
    """Return the version with which a store's node founded its cluster."""
    try:
        return int(get_meta(BOOTSTRAP_PROTOCOL) or UNRECORDED_PROTOCOL)
    except CorruptData:  # no reason to discard the store: at worst an operator must finalize
        return UNRECORDED_PROTOCOL


def has_protocol_10(get_meta: ReadMeta) -> bool:
    """Return whether a store is past the first release, which cannot read an encrypted one."""
    return load_protocol(get_meta) > UNRECORDED_PROTOCOL


class UpgradeManager(Component):
    """One node's view of the protocol versions, kept across ring epochs."""

    def __init__(self, me: NodeId, store: RecordStore, topology: Callable[[], Topology]) -> None:
        """Raises IncompatiblePeer if the store was finalized by a newer release."""
        self._me, self._store, self._topology = me, store, topology
        self.stored = load_protocol(store.get_meta)
        """The version that this node announces."""
        self.versions = ProtocolVersions(max(self.stored, PROTOCOL_MIN))
        if self.versions.active > PROTOCOL_MAX:
            raise IncompatiblePeer(
                f"the data of {me} uses protocol {self.versions.active}, but this release supports "
                f"up to {PROTOCOL_MAX}; install the newer release again"
            )
        self._bootstrapped = {me: min(load_bootstrap_protocol(store.get_meta), PROTOCOL_MAX)}
        self._announced: set[NodeId] = set()

    def bootstrap(self) -> None:
        """Record a founding member's first start. Call it before any link is open."""
        self._set_bootstrap(PROTOCOL_MAX)
        self._activate(self._find_founding_version())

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

    def _set_bootstrap(self, version: int) -> None:
        self._store.put_meta(BOOTSTRAP_PROTOCOL, b"%d" % version)
        self._bootstrapped[self._me] = version

    def _yield_to_older(self, peer: NodeId, version: int) -> None:
        """A founder that meets a member of the last release leaves the rest to `finalize`."""
        is_pending = self.stored < self._bootstrapped[self._me]
        is_older = PROTOCOL_MIN <= version < self._bootstrapped[self._me]
        if is_pending and is_older and peer in self._topology().members:
            self._set_bootstrap(version)

    def _find_founding_version(self) -> int:
        """Return this founder's version if a majority was bootstrapped with it, otherwise 0."""
        mine = self._bootstrapped[self._me]
        if mine <= self.stored:
            return 0
        topology = self._topology()
        founders = {node for node, version in self._bootstrapped.items() if version >= mine}
        groups = [[voter.node for voter in group] for group in topology.group_voters()]
        # One node can be a majority of regions, and may have been bootstrapped again by mistake.
        has_witness = len(founders) > 1 or len(topology.members) == 1
        return mine if has_witness and is_majority(groups, founders) else 0

    def _blockers(self) -> list[str]:
        links = self.versions.links
        others = (node for node in self._topology().members if node != self._me)
        return [
            f"{node} supports only protocol {links[node]}"
            if node in links
            else f"{node} is unreachable"
            for node in one_per_node(at for at in others if links.get(at, 0) < PROTOCOL_MAX)
        ]

    def _merge(self, source: NodeId, message: ProtocolState, now: Instant) -> list[Effect]:
        if message.active > PROTOCOL_MAX:
            return [Disconnect(source, f"{self._me} does not support protocol {message.active}")]
        if self.stored < PROTOCOL_MIN and UNRECORDED_PROTOCOL < message.active < PROTOCOL_MIN:
            reason = (
                f"{source} is at protocol {message.active}; run `dynamo upgrade finalize` on "
                f"release {OLDEST_RELEASE} before you add nodes of a later release"
            )
            return [Disconnect(source, reason)]
        self._bootstrapped[source] = min(message.bootstrap, PROTOCOL_MAX)
        if self.stored == PROTOCOL_MAX:
            return []
        self._yield_to_older(source, message.active)
        self._yield_to_older(source, message.bootstrap)
        return self._activate(max(message.active, self._find_founding_version()))

    def _activate(self, version: int) -> list[Effect]:
        if version <= self.stored or version < PROTOCOL_MIN:
            return []
        self._store.put_meta(ACTIVE_PROTOCOL, b"%d" % version)
        self.stored = self.versions.active = version
        self._announced.clear()
        return self._announce()

    def _announce(self) -> list[Effect]:
        active = self.versions.active
        effects: list[Effect] = []
        for node, version in self.versions.links.items():
            if node in self._announced:
                continue
            self._announced.add(node)
            self._yield_to_older(node, version)
            if version < active:
                effects.append(Disconnect(node, f"protocol {active} is active; upgrade {node}"))
            else:
                state = ProtocolState(PROTOCOL_STATE, self.stored, self._bootstrapped[self._me])
                effects.append(Send(node, state))
        return effects
