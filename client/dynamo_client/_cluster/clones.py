"""Keep a client on one cluster when a clone with the same id answers too.

Invariant: a node is refused only while the client is linked to one that contradicts it. Without
links, a clone cannot be told from the cluster's own rebuild, which clients must follow
(design/backups.md#table-ids-after-a-restore).

See design/backups.md#clones-and-shared-locations.
"""

import logging
from collections.abc import Sequence

from dynamo.repair.recovery import lineage
from dynamo.repair.recovery.rollback_detection import KnownBoots
from dynamo.wire import Hello

log = logging.getLogger("dynamo_client")


class CloneGuard:
    """The last handshake of each node that one client has accepted."""

    def __init__(self) -> None:
        self._accepted: dict[str, Hello] = {}
        self._warned = ""

    def admit(self, node: Hello, address: str, linked: Sequence[Hello]) -> str:
        """Record a node's handshake, or return why it must be refused."""
        witnesses = [each for each in linked if each.ancestors]
        is_foreign = self._is_founded_separately(node)
        for other in witnesses:
            is_copy = lineage.knows_other_start(node, other)
            if is_foreign or is_copy or lineage.knows_other_start(other, node):
                problem = f"{node.name} at {address} has the cluster id of {other.name}"
                reason = f"{problem}, but another history; {lineage.REMEDY}"
                if self._warned != node.incarnation:
                    self._warned = node.incarnation
                    log.warning("not connecting: %s", reason)
                return reason
        if is_foreign or self._is_forked(node):
            self._accepted.clear()
            cause = "cluster was founded again" if is_foreign else "disk is a copy or rolled back"
            problem = f"following {node.name} at {address}, whose {cause}"
            log.warning("%s; if it is a clone, %s", problem, lineage.REMEDY)
        self._accepted[node.name] = node
        return ""

    def forget(self, node: str) -> None:
        """Drop a node that has left the ring."""
        self._accepted.pop(node, None)

    def _is_forked(self, node: Hello) -> bool:
        last = self._accepted.get(node.name)
        if last is not None and KnownBoots(last.incarnation, last.boot).is_rolled_back(
            node.incarnation, node.boot
        ):
            return True
        return any(lineage.knows_other_start(each, node) for each in self._accepted.values())

    def _is_founded_separately(self, node: Hello) -> bool:
        known = self._accepted.values()
        ancestors = {each for hello in known for each in hello.ancestors}
        return lineage.are_unrelated(ancestors, node.ancestors) and any(
            lineage.knows_other_disk(node, each) or lineage.knows_other_disk(each, node)
            for each in known
        )
