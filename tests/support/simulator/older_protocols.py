"""A simulated cluster in the middle of a rolling upgrade.

All nodes run this code, but the cluster's active protocol is an older one, and some nodes negotiate
no more than that. Their links must carry only messages that the older release knows, because it
would close the link. `tests/upgrade` runs the real releases.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from dynamo.membership import upgrade
from dynamo.messages.downgrade import drop_new_fields
from dynamo.messages.events import Event, PeerUp
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.registry import SPECS
from dynamo.messages.strong import AWAITS_OLD_OWNERS
from dynamo.model.workers import node_of
from dynamo.protocol import PROTOCOL_12, PROTOCOL_MAX
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import Violation

ADDED_KINDS = {
    9: "10-15 20-28 30-35 40-64 70-74 80-86 90-107 110 120-121 130-139",
    10: "111 140 155 160 185-189 210-221 225-226 230",
    11: "147 175-178 180-181 193-195 200-201 222-223 235-253 255 270-271 285 290 300-305 315",
    12: "306-307 330 340-341 350-351 360-362 370-372 395-396 420-424",
    13: "430 440 450 466-467 487",
    14: "500 510-515 520 550-551 560 590 595-597",
    15: "122 591 592",
    16: "600 610 620",
    17: "630",
    18: "640-642 650 660-661",
}
"""The kinds of message that each released protocol added."""
_FIRST_PROTOCOL = {
    kind: protocol
    for protocol, spans in ADDED_KINDS.items()
    for span in spans.split()
    for kind in range(int(span.split("-")[0]), int(span.split("-")[-1]) + 1)
}


class Releases(NamedTuple):
    protocol: int = PROTOCOL_MAX
    """The cluster's active version."""
    old_nodes: tuple[str, ...] = ()

    def get_protocol(self, *machines: str) -> int:
        """Return the newest version that all these machines support."""
        is_old = any(node_of(each) in self.old_nodes for each in machines)
        return self.protocol if is_old else PROTOCOL_MAX

    @contextmanager
    def apply(self, counts: Counter[str]) -> Iterator[None]:
        """Affect every simulated cluster within the context, and count messages on older links."""
        feed, send = Process.feed, Connection.send

        def negotiate(process: Process, event: Event) -> None:
            if type(event) is PeerUp:
                protocol = self.get_protocol(process.name, event.node)
                clock = event.clock if protocol >= PROTOCOL_12 else None
                event = event._replace(protocol=protocol, clock=clock)
            feed(process, event)

        def downgrade(link: Connection, side: int, sent: Messages, reliable: bool = False) -> None:
            if not reliable and self.get_protocol(*link.names) < PROTOCOL_MAX:
                try:
                    self._check_kinds(link.names[side], sent)
                except Violation:
                    patch.setattr(Connection, "send", send)  # a second one would abort the cleanup
                    raise
                counts[f"messages on older links: protocol {self.protocol}"] += len(sent)
                if self.protocol < PROTOCOL_12:
                    sent = tuple(_hide_new_cause(drop_new_fields(each)) for each in sent)
            send(link, side, sent, reliable=reliable)

        with pytest.MonkeyPatch.context() as patch:
            if self.protocol < PROTOCOL_MAX:
                patch.setattr(upgrade, "PROTOCOL_MAX", self.protocol)
                patch.setattr(Process, "feed", negotiate)
                patch.setattr(Connection, "send", downgrade)
            yield

    def _check_kinds(self, sender: str, messages: Messages) -> None:
        for kind, *_ in messages:
            if _FIRST_PROTOCOL.get(kind, PROTOCOL_MAX) > self.protocol:
                name = SPECS[kind].message_type.__name__
                raise Violation(f"{sender} sent {name} ({kind}) over protocol {self.protocol}")


def _hide_new_cause(message):
    """Before protocol 12, a proposer treats a joining node's refusal like any other."""
    if message[0] == REPLICA_REFUSED and message[2] == AWAITS_OLD_OWNERS:
        return ReplicaRefused(*message[:2], "is joining")
    return message
