"""Measures the packets lost on the way to each peer, from the kernel's TCP counters.

The failure detector's probes keep every link in use, so an idle cluster is examined too.
"""

import socket
import struct
import sys
from collections import Counter, deque
from collections.abc import Mapping
from typing import NamedTuple

from dynamo.model.workers import node_of
from dynamo.wire.link import Link

WINDOW_SAMPLES = 20
LOST_MIN = 4
"""Fewer losses within the window count as none: on a quiet link, one would be a high share."""
_TCP_INFO = struct.Struct("=100xI52xI56xI")
"""`tcpi_total_retrans`, `tcpi_data_segs_out` and `tcpi_dsack_dups` of linux/tcp.h, since 4.19."""


class Segments(NamedTuple):
    """The counters of one connection. They wrap at 32 bits."""

    retransmitted: int = 0
    sent: int = 0
    duplicates: int = 0
    """Retransmissions of what had arrived after all, as when a busy peer acknowledges late."""


def read_segments(descriptor: int) -> Segments | None:
    """Return the counters of a TCP socket; None if it is closed or the system has none."""
    if sys.platform != "linux" or descriptor < 0:
        return None
    try:
        with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as connection:
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return None
    return Segments(*_TCP_INFO.unpack(info)) if len(info) == _TCP_INFO.size else None


class LossMeter:
    """Adds up the links to each node's workers, including links that have been replaced."""

    def __init__(self) -> None:
        self._before: dict[Link, Segments] = {}
        self._samples: deque[tuple[Counter[str], Counter[str]]] = deque(maxlen=WINDOW_SAMPLES)
        self.shares: dict[str, float] | None = {}
        """By linked node; None if the system does not count."""

    def sample(self, links: Mapping[str, Link]) -> None:
        """Read the counters of the open links, which are given by member."""
        before, self._before = self._before, {}
        sent, lost = Counter[str](), Counter[str]()
        descriptors = {peer: at for peer, link in links.items() if (at := link.fileno()) >= 0}
        for peer, descriptor in descriptors.items():
            if (now := read_segments(descriptor)) is not None:
                self._before[links[peer]], old = now, before.get(links[peer], Segments())
                new = Segments(*((a - b) % (1 << 32) for a, b in zip(now, old, strict=True)))
                sent[node_of(peer)] += new.sent
                lost[node_of(peer)] += new.retransmitted - new.duplicates
        self._samples.append((sent, lost))
        is_counted = bool(sent) or not descriptors
        self.shares = {node: self._compute_share(node) for node in sent} if is_counted else None

    def _compute_share(self, node: str) -> float:
        lost = sum([each.get(node, 0) for _, each in self._samples])
        if lost < LOST_MIN:
            return 0.0
        return lost / max(sum(each[node] for each, _ in self._samples), lost)
