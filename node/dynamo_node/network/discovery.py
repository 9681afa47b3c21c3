"""Exchange member addresses in handshakes, and dial a member wherever it may be.

The rules are in `dynamo.membership.addresses`.
"""

from random import Random

import structlog

from dynamo.errors import ProtocolViolation, WrongCluster
from dynamo.membership.addresses import Address, AddressBook
from dynamo.messages.hello import fit_members
from dynamo.model.types import NodeId
from dynamo.toolkit.process import real_time as time
from dynamo.util.addresses import format_address
from dynamo.wire import Callbacks, Hello, Link, LinkSet, reason_of
from dynamo_node.runtime.node import Node

log = structlog.get_logger()


class Discovery:
    """Connects a node's address book to its links."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._configured = node.config.addresses(node.me)
        self._book = AddressBook(node.engine)
        self._random = Random()
        self._met: set[NodeId] = set()
        """The members that have been linked since this node started."""
        node.core.reconfiguration.announced = self._book.confirmed

    def wrap(self, inner: Callbacks) -> Callbacks:
        """Return callbacks that also send and learn addresses when the other side is a node."""

        def hello(theirs: Hello | None) -> Hello:
            ours = inner.hello(theirs)
            return self._add_addresses(ours) if theirs and theirs.role == "node" else ours

        def on_open(link: Link, theirs: Hello) -> None:
            inner.on_open(link, theirs)
            if theirs.role == "node" and not (
                self._node.failed.done() or self._explain_refusal(theirs)
            ):
                self._learn(theirs, is_accepted=link.is_open)

        return inner._replace(hello=hello, on_open=on_open)

    async def dial(self, links: LinkSet, peer: NodeId, hello: Hello) -> Link:
        """Try each address of `peer` once. Raises ConnectionError with the reason for each."""
        hello = hello._replace(expects=peer)
        failures: dict[Address, str] = {}
        while untried := [at for at in self._candidates(peer) if at not in failures]:
            host, port = untried[0]
            ours = self._add_addresses(hello) if hello.role == "node" else hello
            try:
                link = await links.dial(host, port, ours)
                theirs = link.their_hello if hello.role == "node" and not link.is_open else None
                if theirs is not None and (why := self._explain_refusal(theirs)):
                    raise WrongCluster(why)
                return link
            except (OSError, ProtocolViolation) as error:
                failures[host, port] = f"{format_address(host, port)}: {reason_of(error)}"
        raise ConnectionError("; ".join(failures.values()) or "another member has its address")

    def forget_former_members(self) -> None:
        """Drop the addresses of nodes that are not in the current ring."""
        self._book.retain(self._node.core.topology.members)
        self._met.intersection_update(self._node.core.topology.members)

    def _explain_refusal(self, theirs: Hello) -> str:
        return self._node.handshake.explain_refusal(theirs, time.monotonic() * 1000)

    def _candidates(self, peer: NodeId) -> list[Address]:
        # The address of another linked member cannot be this peer's.
        taken = {
            address
            for member, address in self._node.core.members().items()
            if member != peer and self._node.is_linked(member)
        }
        ring = self._ring_addresses()
        candidates = self._book.candidates(peer, self._configured, ring)
        me = self._node.me
        if ring.get(me) not in (None, self._configured[me]) and peer not in self._met:
            # This node has moved. If it is a copy, its learned addresses are the original's.
            candidates.sort(key=lambda address: address != self._configured.get(peer))
        return [address for address in candidates if address not in taken]

    def _ring_addresses(self) -> dict[NodeId, Address]:
        return {name: (host, port) for name, host, port in self._node.core.topology.addresses}

    def _add_addresses(self, hello: Hello) -> Hello:
        me = self._node.me
        configured = self._ring_addresses() | self._configured
        members = [
            (member, address)
            for member in self._node.core.topology.members
            if member != me
            for address in self._book.known(member, configured)
        ]
        self._random.shuffle(members)  # if not all fit, each handshake carries a different sample
        return hello._replace(address=self._configured[me], members=fit_members(members))

    def _learn(self, hello: Hello, *, is_accepted: bool) -> None:
        peer, members = NodeId(hello.name), self._node.core.members()
        if is_accepted:
            self._met.add(peer)
            self._book.confirm(peer, hello.address)
            address = self._book.confirmed.get(peer)
            if address is not None and address != members.get(peer, address):
                # A LocalCluster has new ports at each start.
                report = log.info
                if address[0] != members[peer][0]:
                    report, hosts = log.warning, f"from {members[peer][0]} to {address[0]}"
                    self._node.handshake.record_move(peer, hosts, time.monotonic() * 1000)
                report(
                    "peer has a new address",
                    peer=peer,
                    address=format_address(*address),
                    if_it_is_a_clone="stop it, and start the member itself",
                )
        elif peer in members:
            self._book.announce(peer, hello.address)
        for name, reported in hello.members:
            if name in members:
                self._book.report(NodeId(name), reported)
