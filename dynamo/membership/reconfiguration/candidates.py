"""The nodes that wait to join, with the settings from their own configuration.

A *candidate* announces itself to every member, once a second. This state is not stored, and no
safety property depends on it: it only supplies what a command omits, and lets nodes that start
together with `--auto` join in one change.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from dynamo.config import NodeConfig
from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.plan import LABEL_CHARS_MAX, check_labels
from dynamo.messages.admin.codec import parse_listed_node
from dynamo.messages.admin.commands import ListedNode, NewNode
from dynamo.messages.membership import AnnounceNode
from dynamo.ring.ring import MEMBERS_MAX

ANNOUNCE_MS = 1000.0
EXPIRY_MS = 5000.0
"""Raising it adds a stopped node to a group for longer; lowering it forgets a slow one."""
GATHER_MS = 1000.0
"""How long an automatic join waits after the latest new candidate."""
GATHER_LISTED_MS = 10_000.0
"""The same while its cluster.yml lists further new nodes. Raising it lets an outdated file delay
the join longer; lowering it moves data twice for nodes that start further apart."""


def describe_node(node: NodeConfig) -> ListedNode:
    """Return a node's settings for the ring. `workers: auto` is left to the node."""
    place = node.configured_host, node.zone, float(node.weight)
    workers = 0 if node.workers == "auto" else node.workers
    return ListedNode(NewNode(node.name, *place, node.address, node.port), node.region, workers)


class Candidate(NamedTuple):
    settings: ListedNode
    is_automatic: bool

    def describe(self) -> dict[str, Any]:
        """Return its entry in a member's status."""
        node, region, workers = self.settings
        return {**node._asdict(), "region": region, "workers": workers, "auto": self.is_automatic}

    @staticmethod
    def parse(entry: Mapping[str, Any]) -> Candidate:
        """Invert `describe`."""
        node = NewNode(*(entry[name] for name in NewNode._fields))
        return Candidate(ListedNode(node, entry["region"], entry["workers"]), entry["auto"])


class _Announcement(NamedTuple):
    candidate: Candidate
    group_size: int
    first_ms: float
    last_ms: float


class Candidates:
    """The announcements that one member has received lately."""

    def __init__(self) -> None:
        self._heard: dict[str, _Announcement] = {}

    def record(self, message: AnnounceNode, now_ms: float) -> None:
        """Raises InvalidRequest."""
        settings = parse_listed_node(message.node)
        name, host, zone, _, address, _ = settings.node
        check_labels(name, host or name, zone)
        if max(len(address), len(settings.region)) > LABEL_CHARS_MAX:
            raise InvalidRequest(
                f"{name} has an address or region of over {LABEL_CHARS_MAX} characters"
            )
        self._heard = self._find_recent(now_ms)
        if name not in self._heard and len(self._heard) >= MEMBERS_MAX:
            raise InvalidRequest(f"{MEMBERS_MAX} nodes are waiting to join already")
        first_ms = self._heard[name].first_ms if name in self._heard else now_ms
        candidate = Candidate(settings, message.is_automatic)
        self._heard[name] = _Announcement(candidate, message.group_size, first_ms, now_ms)

    def forget(self, members: Collection[str]) -> None:
        """Drop the nodes that have joined, so that they do not join again after a removal."""
        self._heard = {name: each for name, each in self._heard.items() if name not in members}

    def list_waiting(self, now_ms: float) -> dict[str, Candidate]:
        """Return the candidates by name."""
        return {name: each.candidate for name, each in sorted(self._find_recent(now_ms).items())}

    def is_gathering(self, now_ms: float) -> bool:
        """Return whether more nodes may be about to join automatically."""
        recent = self._find_recent(now_ms).values()
        return any(
            now_ms - each.first_ms
            < (GATHER_LISTED_MS if each.group_size > len(recent) else GATHER_MS)
            for each in recent
            if each.candidate.is_automatic
        )

    def _find_recent(self, now_ms: float) -> dict[str, _Announcement]:
        return {name: at for name, at in self._heard.items() if now_ms - at.last_ms < EXPIRY_MS}
