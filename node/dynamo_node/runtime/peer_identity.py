"""Keep the nodes of a copied cluster from passing for members of this one (decision 198).

Invariant: a peer is refused only for evidence that a restart, a new disk, a rolled-back disk or a
new address cannot explain.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from dynamo.errors import CorruptData, WrongCluster
from dynamo.kernel.node_core import NodeCore
from dynamo.model.types import NodeId
from dynamo.repair.recovery import lineage
from dynamo.repair.recovery.boot import Boot
from dynamo.storage.port import Engine
from dynamo.wire.handshake import Hello
from dynamo_node.runtime.peer_boots import PeerBoots

_META_NAME = "ancestors"


class PeerRefused(WrongCluster):
    """A node is a copy of a member, or has restarted before its old link timed out."""


class Linked(NamedTuple):
    """A member's open link."""

    hello: Hello
    bytes_in: int


class _Twin(NamedTuple):
    """A start of a member's store that called while an earlier start was linked."""

    boot: int
    member: Linked
    seen_ms: float
    overlaps: int = 0
    """Idle timeouts in which both were heard. One may be due to a pause of this process."""


class PeerIdentity:
    """What one node knows of its cluster's history."""

    def __init__(self, core: NodeCore, engine: Engine, boots: PeerBoots, boot: Boot) -> None:
        self._core, self._engine, self._boots = core, engine, boots
        core.archive.up_since_ms = boot.wall_ms
        self._idle_ms = core.config.timing.idle_timeout_ms
        self._addresses: dict[str, tuple[str, int] | None] = {}
        """Where each member was when it last accepted this start of this node."""
        self._twins: dict[str, _Twin] = {}
        try:
            stored = engine.get_meta(_META_NAME)
        except CorruptData:  # The peers have them too.
            return
        if stored:
            core.archive.ancestors = msgspec.msgpack.decode(stored, type=tuple[str, ...])
        elif core.reconfiguration.is_voter:  # a founder, or a store of an earlier release
            self._save(lineage.merge_ancestors([boot.incarnation], boots.list_incarnations()))
        else:
            self._save(())

    @property
    def ancestors(self) -> tuple[str, ...]:
        return self._core.archive.ancestors

    def explain_refusal(
        self, peer: Hello, me: Hello, linked: Mapping[str, Linked], now_ms: float
    ) -> str:
        """Return why the peer is not the member that it claims to be, or an empty string."""
        if self._is_twin(peer, linked.get(peer.name), now_ms):
            problem = f"another process runs as {peer.name}, or ran beside this copy"
        elif self._is_founded_separately(peer, me):
            problem = f"{peer.name} is of a cluster that was founded separately with the same id"
            return f"{problem}; {lineage.REMEDY}; start a new disk empty and without --bootstrap"
        elif copied := self._find_copied(peer, [me, *(each.hello for each in linked.values())]):
            problem = f"{peer.name} is of a copy of this cluster, with another {copied}"
        else:
            return ""
        return f"{problem}; {lineage.REMEDY}"

    def confirm(self, peer: Hello) -> None:
        """Learn from a peer that has accepted this node too."""
        members = self._core.topology.members
        self._addresses = {name: at for name, at in self._addresses.items() if name in members}
        self._addresses[peer.name] = peer.address
        if 0 < peer.up_since_ms < self._core.archive.up_since_ms:
            self._core.archive.up_since_ms = peer.up_since_ms
        if (merged := lineage.merge_ancestors(self.ancestors, peer.ancestors)) != self.ancestors:
            self._save(merged)

    def _is_twin(self, peer: Hello, member: Linked | None, now_ms: float) -> bool:
        """If the member has only restarted, its old link ends within the idle timeout."""
        twin = self._twins.get(peer.name)
        if twin is not None and twin.overlaps > 1 and twin.boot in (peer.boot, *peer.boot_history):
            return True
        if member is None or member.hello.incarnation != peer.incarnation:
            return member is not None
        if member.hello.boot == peer.boot:
            return False
        if twin is None or (twin.boot, twin.member.hello) != (peer.boot, member.hello):
            self._twins[peer.name] = _Twin(peer.boot, member, now_ms)
        elif member.bytes_in > twin.member.bytes_in and now_ms >= twin.seen_ms + self._idle_ms:
            self._twins[peer.name] = _Twin(peer.boot, member, now_ms, twin.overlaps + 1)
        return True

    def _is_founded_separately(self, peer: Hello, me: Hello) -> bool:
        """A lone node that was bootstrapped again at a member's address replaces that member."""
        if not lineage.are_unrelated(self.ancestors, peer.ancestors):
            return False
        name, topology = NodeId(peer.name), self._core.topology
        if name not in topology.members:
            return peer.epoch > topology.epoch  # Its ring would replace this one.
        has_moved = peer.address != self._core.members().get(name)
        is_replaced = self._boots.is_new_disk(peer)
        return is_replaced and (has_moved or lineage.knows_other_disk(peer, me))

    def _find_copied(self, peer: Hello, running: list[Hello]) -> str:
        """Return a running node of which the peer has met a copy.

        If this node had been rolled back instead, the member would never have accepted this start.
        One at its old address is believed, because a suspended machine can be rolled back too.
        """
        if self._addresses.get(peer.name, peer.address) == peer.address:
            return ""
        return next((each.name for each in running if lineage.knows_other_start(peer, each)), "")

    def _save(self, ancestors: tuple[str, ...]) -> None:
        self._core.archive.ancestors = ancestors
        self._engine.put_meta(_META_NAME, msgspec.msgpack.encode(ancestors), None)
