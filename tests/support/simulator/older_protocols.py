"""A simulated cluster in the middle of a rolling upgrade.

All nodes run this code, but the cluster's active protocol is the last release's, and some nodes
negotiate no more than that. Their links must carry only messages that the last release knows,
because it would close the link. `tests/upgrade` runs the real release.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from dynamo.membership import upgrade
from dynamo.messages.events import Event, PeerUp
from dynamo.messages.registry import SPECS
from dynamo.model.workers import node_of
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import Violation

_KNOWN_SPANS = """
    10-15 20-22 26-28 30-35 40-46 49-64 70-74 80-86 90-107 110-111 120-122 130-135 137-140 147 155
    160 175-178 180-181 185-189 193-195 200-201 210-223 225-226 230 235-253 255 270-271 285 290
    300-307 315 330 340-341 350-351 360-362 370-372 395-396 420-424 430 440 450 466-467 487 500
    510-515 520 560 590-592 595-597 600 610 620 630 640-642 650 660-661
"""
KNOWN_KINDS = frozenset(
    kind
    for span in _KNOWN_SPANS.split()
    for kind in range(int(span.split("-")[0]), int(span.split("-")[-1]) + 1)
)
"""The kinds of message that the last release knows."""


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
                event = event._replace(protocol=self.get_protocol(process.name, event.node))
            feed(process, event)

        def check(link: Connection, side: int, sent: Messages, reliable: bool = False) -> None:
            if not reliable and self.get_protocol(*link.names) < PROTOCOL_MAX:
                try:
                    self._check_kinds(link.names[side], sent)
                except Violation:
                    patch.setattr(Connection, "send", send)  # a second one would abort the cleanup
                    raise
                counts[f"messages on older links: protocol {self.protocol}"] += len(sent)
            send(link, side, sent, reliable=reliable)

        with pytest.MonkeyPatch.context() as patch:
            if self.protocol < PROTOCOL_MAX:
                patch.setattr(upgrade, "PROTOCOL_MAX", self.protocol)
                patch.setattr(Process, "feed", negotiate)
                patch.setattr(Connection, "send", check)
            yield

    def _check_kinds(self, sender: str, messages: Messages) -> None:
        for kind, *_ in messages:
            if kind not in KNOWN_KINDS:
                name = SPECS[kind].message_type.__name__
                raise Violation(f"{sender} sent {name} ({kind}) over protocol {self.protocol}")
