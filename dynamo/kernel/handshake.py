"""Build a node's hello, and judge a peer's: accept it, refuse it, or stop on a rolled-back disk.

The daemon and the simulator both call this. `dynamo.repair.recovery` has the rules for recognizing
a rolled-back disk (`rollback_detection`, `progress_marks`) and a copy of a member (`lineage`).

Invariants: only a peer at an address that this node knows can report its disk as rolled back. No
single restart, new disk, rolled-back disk or new address gets a peer refused for good.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import astuple
from typing import NamedTuple

import msgspec

from dynamo.errors import CorruptData, DynamoError, WrongCluster
from dynamo.kernel.node_core import NodeCore
from dynamo.membership.addresses import WILDCARDS, Address
from dynamo.messages.hello import Hello, Start, fit_starts
from dynamo.messages.registry import Message
from dynamo.model.cluster_time import ClockReading
from dynamo.model.types import Instant, NodeId
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_MIN
from dynamo.repair.recovery import lineage
from dynamo.repair.recovery.boot import BY_BOOTSTRAP, ROLLED_BACK, Boot, is_founder
from dynamo.repair.recovery.rollback_detection import (
    KnownBoots,
    decode_known_boots,
    encode_known_boots,
)
from dynamo.util.addresses import format_address

COPIES_MAX = 256
"""Starts of copied stores that a node remembers. The oldest is dropped first."""
REFUSAL_REPORTED_MS, MOVE_REPORTED_MS = 60_000, 86_400_000
"""How long `dynamo doctor` shows a refused peer, and a member's move to another host."""

PEER_BOOTS = "starts of peers"
_ANCESTORS, _COPIES = "ancestors", "copies of peers"
_TWIN_REFUSAL = "has called while another process runs as"
"""The refused node compares this text, which the last release sends too."""


class PeerRefused(WrongCluster):
    """A node is a copy of a member, or has restarted before its old link timed out."""


class RolledBack(DynamoError):
    """This node's disk was restored from an older copy. It rebuilds after a restart."""

    kind = "rolled back"


class Accepted(NamedTuple):
    """Open the link in place of any older one, or close it if it is only a reconnect probe."""

    is_probe: bool
    clock: ClockReading | None


class Refused(NamedTuple):
    """Send `last_message`, if any, and close the link."""

    reason: str
    last_message: Message | None = None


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


class Handshake:
    """One node's side of its handshakes, and what they have shown of the cluster's history."""

    def __init__(
        self,
        core: NodeCore,
        store: RecordStore,
        boot: Boot,
        find_link: Callable[[NodeId], Linked | None],
    ) -> None:
        self._core, self._store, self._find_link = core, store, find_link
        node = core.config.node(core.kernel.state.me)
        self._me = Hello(
            role="node",
            name=node.name,
            cluster=core.config.fingerprint(),
            incarnation=boot.incarnation,
            boot=boot.number,
            boot_history=boot.history,
            durability=node.durability,
            grpc_port=node.grpc_port,
            is_founder=is_founder(store.get_meta, boot.incarnation),
        )
        self._boots = decode_known_boots(store.get_meta(PEER_BOOTS))
        self._rolled_back_peers: dict[NodeId, int] = {}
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
            if copies := store.get_meta(_COPIES):
                self._copies = msgspec.msgpack.decode(copies, type=tuple[tuple[str, int], ...])
        try:
            stored = store.get_meta(_ANCESTORS)
        except CorruptData:  # The peers have them too.
            return
        if stored:
            core.archive.ancestors = msgspec.msgpack.decode(stored, type=tuple[str, ...])
        elif core.reconfiguration.is_voter:  # a founder, or a store of an earlier release
            peers = [(known.incarnation, *known.former) for known in self._boots.values()]
            self._save_ancestors(lineage.merge_ancestors([boot.incarnation], *peers))
        else:
            self._save_ancestors(())

    def build_hello(self, theirs: Hello | None, local: Instant) -> Hello:
        """Build a hello, in reply to `theirs` if given. Raises PeerRefused for a member's copy."""
        core = self._core
        if theirs is not None and (why := self.explain_refusal(theirs, local.monotonic_ms)):
            raise PeerRefused(why)
        clock = core.clock.report(core.clock.convert(local))
        hello = self._me._replace(
            version_min=core.kernel.state.protocol,
            boot_remembered=None if theirs is None else self.find_later_boot(theirs),
            epoch=core.topology.epoch,
            votes=core.reconfiguration.is_voter,
            clock_ms=clock.clock_ms,
            time_ms=clock.time_ms,
            up_since_ms=core.archive.up_since_ms,
            ancestors=core.archive.ancestors,
            witnessed=self._list_starts("" if theirs is None else theirs.name),
            learns=theirs is not None
            and (self._offers_newer_ring(theirs) or self._missed_own_removal(theirs)),
        )
        if theirs is None:
            return hello
        if theirs.role == "node":
            return hello._replace(mark=core.marks.get_witnessed(theirs.name))
        return hello._replace(
            partitions=core.config.partitions,
            founding_limits=astuple(core.config.founding_limits or core.config.limits),
            version_min=PROTOCOL_MIN,
            active_protocol=core.kernel.state.protocol,
            boot_history=(),
        )

    def build_hello_to(self, peer: NodeId, local: Instant) -> Hello:
        """Build the hello for dialing `peer`, telling it if its disk was found rolled back."""
        return self.build_hello(None, local)._replace(
            boot_remembered=self._rolled_back_peers.pop(peer, None),
            witnessed=self._list_starts(peer),
            mark=self._core.marks.get_witnessed(peer),
        )

    def judge(
        self, peer: Hello, now_ms: float, *, is_dialing: bool
    ) -> Accepted | Refused | RolledBack:
        """Check a peer's membership and history, once both sides have sent their hellos."""
        core, me, name = self._core, self._me.name, NodeId(peer.name)
        if name == me or not core.admits(name, peer.epoch):
            is_behind = self._missed_own_removal(peer)
            epoch = core.reconfiguration.current_epoch_message() if is_behind else None
            return Refused(f"{name} is not another member of this cluster", epoch)
        if why := self.explain_refusal(peer, now_ms):
            return Refused(why)
        if problem := self._explain_own_rollback(peer):
            is_new_disk = self._me.is_founder and lineage.knows_earlier_disk(peer, self._me)
            self._store.put_meta(ROLLED_BACK, BY_BOOTSTRAP if is_new_disk else b"1")
            return RolledBack(f"{problem}; restart the node to rebuild from its peers")
        if (later_boot := self.find_later_boot(peer)) is not None:
            self._rolled_back_peers[name] = later_boot
            return Refused(f"{name}'s disk was rolled back: {me} has seen a later boot")
        self.record_boots([peer])
        if is_dialing:  # the peer has replied to this node's hello
            core.witness_wait.stop_awaiting([name])
        has_higher_name_dialed = is_dialing == (name < me)
        is_probe = has_higher_name_dialed and not (peer.learns or self._offers_newer_ring(peer))
        clock = ClockReading(peer.clock_ms, peer.time_ms, is_confirmed=peer.time_ms > 0)
        return Accepted(is_probe, clock if peer.clock_ms else None)

    def record_failed_dial(self, peer: NodeId, reason: str) -> None:
        """Stop awaiting a witness, unless its link to this node's last start must time out."""
        wait, timing = self._core.witness_wait, self._core.config.timing
        if _TWIN_REFUSAL in reason:
            wait.extension_ms = timing.idle_timeout_ms + timing.reconnect_delay_ms_max
        else:
            wait.stop_awaiting([peer])

    def find_later_boot(self, peer: Hello) -> int | None:
        """Return a boot number above the peer's if its disk was rolled back, otherwise None.

        A replacement disk that was bootstrapped is rolled back to the cluster's empty first state.
        """
        known = self._get_boots(peer)
        if peer.is_founder and peer.incarnation != known.incarnation:
            return peer.boot + 1
        if known.is_rolled_back(peer.incarnation, peer.boot, peer.boot_history):
            return max(known.number, peer.boot + 1)
        return None

    def record_boots(self, peers: list[Hello]) -> None:
        """Store the boots of accepted peers with the next log group."""
        boots = {at.name: self._get_boots(at).after(at.incarnation, at.boot) for at in peers}
        if any(self._boots.get(name) != known for name, known in boots.items()):
            self._boots.update(boots)
            self._store.put_meta(PEER_BOOTS, encode_known_boots(self._boots))

    def explain_refusal(self, peer: Hello, now_ms: float) -> str:
        """Return why the peer is not the member that it claims to be, or an empty string."""
        if peer.role != "node" or peer.cluster != self._me.cluster:  # `agree` checks those
            return ""
        name = NodeId(peer.name)
        linked = {at: link for at in self._core.topology.members if (link := self._find_link(at))}
        subject = f"{name} at {format_address(*peer.address)}" if peer.address else name
        if any((name, boot) in self._copies for boot in (peer.boot, *peer.boot_history)):
            problem = f"{subject} is a copy that has run beside {name}"
            remedy = f"; to replace {name}, start it on an empty directory"
        elif self._is_twin(peer, linked.get(name), now_ms):
            problem, remedy = f"{subject} {_TWIN_REFUSAL} {name}", ""
        elif self._is_founded_separately(peer):
            problem = f"{subject} is of a cluster that was founded separately with the same id"
            remedy = "; start a new disk empty and without --bootstrap"
        elif copied := self._find_copied(peer, linked):
            problem = f"{subject} is of a copy of this cluster, with another {copied}"
            remedy = (
                f"; if instead {copied}'s disk was rolled back or bootstrapped again, put that "
                "address in its cluster.yml, or start it on an empty directory without --bootstrap"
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

    def list_known_peers(self) -> list[str]:
        """Return every member that this store has been linked to, including former ones."""
        return [*self._boots]

    def confirm(self, peer: Hello) -> None:
        """Learn from a peer that has accepted this node too."""
        members = self._core.topology.members
        self._addresses = {name: at for name, at in self._addresses.items() if name in members}
        self._addresses[peer.name] = peer.address
        if self._refusal is not None and self._refusal.peer == peer.name:
            self._refusal = None
        if 0 < peer.up_since_ms < self._core.archive.up_since_ms:
            self._core.archive.up_since_ms = peer.up_since_ms
        ancestors = self._core.archive.ancestors
        if (merged := lineage.merge_ancestors(ancestors, peer.ancestors)) != ancestors:
            self._save_ancestors(merged)

    def _explain_own_rollback(self, peer: Hello) -> str:
        """Return why a hello proves this disk rolled back; empty if it does not."""
        me, marks = self._me.name, self._core.marks
        if self._me.is_founder and lineage.knows_other_disk(peer, self._me):
            return (
                f"{me}'s disk was rolled back or bootstrapped again: "
                f"{peer.name} knows another disk of {me}"
            )
        if (peer.boot_remembered or 0) > self._me.boot or marks.is_rolled_back(peer.mark):
            return f"{me}'s disk was rolled back: {peer.name} has seen a later state of it"
        return ""

    def _get_boots(self, peer: Hello) -> KnownBoots:
        return self._boots.get(peer.name) or KnownBoots(peer.incarnation, peer.boot)

    def _list_starts(self, first: str) -> tuple[Start, ...]:
        known = self._boots
        names = (at for at in dict.fromkeys([first, *self._core.topology.members]) if at in known)
        return fit_starts((name, known[name].incarnation, known[name].number) for name in names)

    def _offers_newer_ring(self, hello: Hello) -> bool:
        """Return whether the peer is outside this node's ring but knows a later epoch."""
        node = NodeId(hello.name)
        return node not in self._core.topology.members and self._core.admits(node, hello.epoch)

    def _missed_own_removal(self, hello: Hello) -> bool:
        """Return whether the peer was removed from the ring while it was unreachable."""
        topology = self._core.topology
        is_non_member = hello.role == "node" and hello.name not in topology.members
        return is_non_member and hello.epoch < topology.epoch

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

    def _is_founded_separately(self, peer: Hello) -> bool:
        """A lone node that was bootstrapped again at a member's address may rebuild instead."""
        if not lineage.are_unrelated(self._core.archive.ancestors, peer.ancestors):
            return False
        name, topology = NodeId(peer.name), self._core.topology
        if name not in topology.members:
            return peer.epoch > topology.epoch  # Its ring would replace this one.
        has_moved = peer.address != self._core.members().get(name)
        is_replaced = self._get_boots(peer).incarnation != peer.incarnation
        return is_replaced and (has_moved or lineage.knows_other_disk(peer, self._me))

    def _find_copied(self, peer: Hello, linked: Mapping[NodeId, Linked]) -> str:
        """Return a running node of which a peer at an unknown address has met a copy.

        The later start of a rolled-back disk looks the same, so a peer at a known address is
        believed. A member's first contact may know a former disk whose clock was ahead.
        """
        if self._is_at_known_address(peer):
            return ""
        if peer.boot_remembered is not None or self._explain_own_rollback(peer):
            return self._me.name
        is_first = peer.name in self._core.topology.members and peer.name not in self._boots
        for node in (self._me, *(each.hello for each in linked.values())):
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
        self._store.put_meta(_COPIES, msgspec.msgpack.encode(self._copies))

    def _save_ancestors(self, ancestors: tuple[str, ...]) -> None:
        self._core.archive.ancestors = ancestors
        self._store.put_meta(_ANCESTORS, msgspec.msgpack.encode(ancestors))
