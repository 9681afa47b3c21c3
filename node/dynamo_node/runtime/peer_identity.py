"""Keep the nodes of a copied cluster from passing for members of this one.

Invariants: only a peer at an address that this node knows can report its disk as rolled back. No
single restart, new disk, rolled-back disk or new address gets a peer refused for good.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec

from dynamo.errors import CorruptData, WrongCluster
from dynamo.kernel.node_core import NodeCore
from dynamo.membership.addresses import WILDCARDS, Address
from dynamo.model.types import NodeId
from dynamo.repair.recovery import lineage
from dynamo.repair.recovery.boot import Boot
from dynamo.storage.port import Engine
from dynamo.util.addresses import format_address
from dynamo.wire.handshake import Hello
from dynamo_node.runtime.peer_boots import PeerBoots

COPIES_MAX = 256
"""Starts of copied stores that a node remembers. The oldest is dropped first."""
REFUSAL_REPORTED_MS, MOVE_REPORTED_MS = 60_000, 86_400_000
"""How long `dynamo doctor` shows a refused peer, and a member's move to another host."""

_ANCESTORS, _COPIES = "ancestors", "copies of peers"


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


class _Report(NamedTuple):
    peer: str
    text: str
    time_ms: float


class PeerIdentity:
    """What one node knows of its cluster's history."""

    def __init__(self, core: NodeCore, engine: Engine, boots: PeerBoots, boot: Boot) -> None:
        self._core, self._engine, self._boots = core, engine, boots
        core.archive.up_since_ms = boot.wall_ms
        self._idle_ms = core.config.timing.idle_timeout_ms
        self._addresses: dict[str, tuple[str, int] | None] = {}
        """Where each member was when it last accepted this start of this node."""
        self._twins: dict[str, _Twin] = {}
        self._refusal: _Report | None = None
        self._moves: dict[str, _Report] = {}
        self._copies: tuple[tuple[str, int], ...] = ()
        """The names and starts of the stores that have run beside a member's own."""
        with suppress(CorruptData):
            if copies := engine.get_meta(_COPIES):
                self._copies = msgspec.msgpack.decode(copies, type=tuple[tuple[str, int], ...])
        try:
            stored = engine.get_meta(_ANCESTORS)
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
        name = peer.name
        subject = f"{name} at {format_address(*peer.address)}" if peer.address else name
        if any((name, boot) in self._copies for boot in (peer.boot, *peer.boot_history)):
            problem = f"{subject} is a copy that has run beside {name}"
            remedy = f"; to replace {name}, start it on an empty directory"
        elif self._is_twin(peer, linked.get(name), now_ms):
            problem, remedy = f"{subject} has called while another process runs as {name}", ""
        elif self._is_founded_separately(peer, me):
            problem = f"{subject} is of a cluster that was founded separately with the same id"
            remedy = "; start a new disk empty and without --bootstrap"
        elif copied := self._find_copied(peer, me, linked):
            problem = f"{subject} is of a copy of this cluster, with another {copied}"
            remedy = (
                f"; if instead {copied}'s disk was rolled back, put that address in its "
                "cluster.yml, or start it on an empty directory"
            )
        else:
            return ""
        self._refusal = _Report(name, f"{problem}; {lineage.REMEDY}{remedy}", now_ms)
        return self._refusal.text

    def record_move(self, member: str, hosts: str, now_ms: float) -> None:
        """Note that a member was accepted on another host, as a lone copy would be too."""
        members = self._core.topology.members
        self._moves = {name: move for name, move in self._moves.items() if name in members}
        self._moves[member] = _Report(member, hosts, now_ms)

    def describe_refusal(self, now_ms: float) -> str:
        """Return the reason for the last refusal of a peer, if it is recent."""
        last = self._refusal
        return last.text if last and now_ms < last.time_ms + REFUSAL_REPORTED_MS else ""

    def describe_moves(self, now_ms: float) -> dict[str, str]:
        """Return the old and new host of each member that has moved recently."""
        moves = self._moves.values()
        return {each.peer: each.text for each in moves if now_ms < each.time_ms + MOVE_REPORTED_MS}

    def confirm(self, peer: Hello) -> None:
        """Learn from a peer that has accepted this node too."""
        members = self._core.topology.members
        self._addresses = {name: at for name, at in self._addresses.items() if name in members}
        self._addresses[peer.name] = peer.address
        if self._refusal is not None and self._refusal.peer == peer.name:
            self._refusal = None
        if 0 < peer.up_since_ms < self._core.archive.up_since_ms:
            self._core.archive.up_since_ms = peer.up_since_ms
        if (merged := lineage.merge_ancestors(self.ancestors, peer.ancestors)) != self.ancestors:
            self._save(merged)

    def _is_twin(self, peer: Hello, member: Linked | None, now_ms: float) -> bool:
        """If the member has only restarted, its old link ends within the idle timeout."""
        twin = self._twins.get(peer.name)
        if member is None or member.hello.incarnation != peer.incarnation:
            return member is not None
        if member.hello.boot == peer.boot:
            return False
        if twin is None or (twin.boot, twin.member.hello) != (peer.boot, member.hello):
            self._twins[peer.name] = _Twin(peer.boot, member, now_ms)
        elif member.bytes_in > twin.member.bytes_in and now_ms >= twin.seen_ms + self._idle_ms:
            self._twins[peer.name] = _Twin(peer.boot, member, now_ms, twin.overlaps + 1)
            if twin.overlaps:
                self._record_copy(peer, member.hello)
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

    def _find_copied(self, peer: Hello, me: Hello, linked: Mapping[str, Linked]) -> str:
        """Return a running node of which a peer at an unknown address has met a copy.

        The later start of a rolled-back disk looks the same, so a peer at a known address is
        believed. A member's first contact may know a former disk whose clock was ahead.
        """
        if self._is_at_known_address(peer):
            return ""
        if peer.boot_remembered is not None or self._core.marks.is_rolled_back(peer.mark):
            return me.name
        is_first = peer.name in self._core.topology.members and not self._boots.has_met(peer.name)
        for node in (me, *(each.hello for each in linked.values())):
            is_succeeded = not is_first and lineage.knows_later_disk(peer, node)
            if is_succeeded or lineage.knows_other_start(peer, node):
                return node.name
        return ""

    def _is_at_known_address(self, peer: Hello) -> bool:
        if peer.name in self._addresses:
            return self._addresses[peer.name] == peer.address
        if peer.address is None or peer.address[0] in WILDCARDS:
            return True
        name = NodeId(peer.name)
        return peer.address in (self._core.members().get(name), self._find_configured(name))

    def _find_configured(self, name: NodeId) -> Address | None:
        ring = {node: (host, port) for node, host, port in self._core.topology.addresses}
        return (ring | self._core.config.addresses()).get(name)

    def _record_copy(self, peer: Hello, member: Hello) -> None:
        """The original must be able to return after its copy was taken for a moved node."""
        if member.address != peer.address == self._find_configured(NodeId(peer.name)):
            return
        self._copies = (*self._copies, (peer.name, peer.boot))[-COPIES_MAX:]
        self._engine.put_meta(_COPIES, msgspec.msgpack.encode(self._copies), None)

    def _save(self, ancestors: tuple[str, ...]) -> None:
        self._core.archive.ancestors = ancestors
        self._engine.put_meta(_ANCESTORS, msgspec.msgpack.encode(ancestors), None)
