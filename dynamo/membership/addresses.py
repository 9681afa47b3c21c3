"""Where members can be reached: what each announces in its handshake, and what others report.

Invariant: only an address that a member announced on an accepted link is stored and given to
clients. Every other address is a candidate to dial, and the handshake checks who answers there.
A stale report therefore costs one connection attempt, and addresses need no version numbers.

Each handshake also lists the addresses of the other members. Of two members that link to a third,
the later one learns where the earlier one is, so one working address is enough to find them all.
"""

from collections.abc import Collection, Iterable, Mapping

import msgspec

from dynamo.errors import CorruptData
from dynamo.model.types import NodeId
from dynamo.ports import RecordStore

Address = tuple[str, int]

META_NAME = "member addresses"
REPORTS_MAX = 4
"""Second-hand addresses kept per member. Raising it: more dials to a member that is down."""
WILDCARDS = ("", "0.0.0.0", "::")
"""Hosts that a node can listen on but that do not say where it is."""


class AddressBook:
    """The addresses that one node has learned."""

    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self.confirmed = _load(store)
        """What each member announced on its latest accepted link; updated in place."""
        self._announced: dict[NodeId, Address] = {}
        self._reported: dict[NodeId, list[Address]] = {}

    def announce(self, node: NodeId, address: Address | None) -> None:
        """Note the address that a member gave on a connection that was not kept."""
        if address is not None and address[0] not in WILDCARDS:
            self._announced[node] = address

    def confirm(self, node: NodeId, address: Address | None) -> None:
        """Store the address that a member gave on an accepted link; None if it gave none."""
        self._announced.pop(node, None)
        self._reported.pop(node, None)
        before = self.confirmed.pop(node, None)
        if address is not None and address[0] not in WILDCARDS:
            self.confirmed[node] = address
        if self.confirmed.get(node) != before:
            self._save()

    def report(self, node: NodeId, address: Address) -> None:
        """Note an address that another member has for `node`."""
        if address[0] not in WILDCARDS:
            self._reported[node] = _distinct([address, *self._reported.get(node, ())])[:REPORTS_MAX]

    def known(self, node: NodeId, *configured: Mapping[NodeId, Address]) -> list[Address]:
        """Return the member's announced and configured addresses, the most recent first."""
        sources = (self._announced, self.confirmed, *configured)
        return _distinct(source[node] for source in sources if node in source)

    def candidates(self, node: NodeId, *configured: Mapping[NodeId, Address]) -> list[Address]:
        """Return the addresses to dial, in order: the known ones, then the reported ones."""
        return _distinct([*self.known(node, *configured), *self._reported.get(node, ())])

    def retain(self, members: Collection[NodeId]) -> None:
        """Forget nodes that have left, because their names may be used again elsewhere."""
        for node in {*self.confirmed, *self._announced, *self._reported}.difference(members):
            self.confirm(node, None)

    def _save(self) -> None:
        self._store.put_meta(META_NAME, msgspec.msgpack.encode(self.confirmed))


def _load(store: RecordStore) -> dict[NodeId, Address]:
    try:
        data = store.get_meta(META_NAME)
        return msgspec.msgpack.decode(data, type=dict[NodeId, Address]) if data else {}
    except CorruptData, msgspec.DecodeError:
        return {}  # members announce their addresses again


def _distinct(addresses: Iterable[Address]) -> list[Address]:
    return list(dict.fromkeys(addresses))
