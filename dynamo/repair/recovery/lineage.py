"""Tell from two handshakes that their nodes have one cluster id but not one history.

A cluster that was founded separately has other *ancestors*: the oldest incarnations that its nodes
have heard of. One that was started on copied directories has the same, but its nodes have
*witnessed* starts of each other that the original's nodes never made.

The members refuse connections from a clone's node. Any one of three signs identifies such a node:

- The node's cluster was created separately.
- The node has been in contact with a copy of one of the members, and the real member is still
  running.
- The node has run for a few seconds at the same time as the member from which it was copied.

A clone cannot make a member believe that the member's disk was rolled back. A member accepts such a
report only from a peer at that peer's last known address, or at the address in the member's
`cluster.yml`.

See design/backups.md#clones-and-shared-locations.
"""

from collections.abc import Collection, Iterable

from dynamo.messages.hello import Hello
from dynamo.repair.recovery.rollback_detection import KnownBoots

ANCESTORS_MAX = 8
"""Incarnations by which a cluster is known. Each takes 10 bytes of a handshake."""
REMEDY = "check the addresses, and give a clone its own cluster.id"


def merge_ancestors(*groups: Iterable[str]) -> tuple[str, ...]:
    """Return the oldest of these incarnations."""
    return tuple(sorted({each for group in groups for each in group if each})[:ANCESTORS_MAX])


def are_unrelated(ours: Collection[str], theirs: Collection[str]) -> bool:
    """Return whether both sides have ancestors, but share none.

    That is no proof by itself: it also holds for founders that have yet to meet.
    """
    return bool(ours and theirs) and set(ours).isdisjoint(theirs)


def knows_other_disk(witness: Hello, node: Hello) -> bool:
    """Return whether `witness` is, or last met, another incarnation under the node's name."""
    known = [(witness.name, witness.incarnation, witness.boot), *witness.witnessed]
    return any(name == node.name and disk != node.incarnation for name, disk, _ in known)


def knows_earlier_disk(witness: Hello, node: Hello) -> bool:
    """Return whether `witness` last met an incarnation of the node that began before this one."""
    return any(name == node.name and disk < node.incarnation for name, disk, _ in witness.witnessed)


def knows_later_disk(witness: Hello, node: Hello) -> bool:
    """Return whether `witness` last met an incarnation of the node that began after this one."""
    return any(name == node.name and disk > node.incarnation for name, disk, _ in witness.witnessed)


def knows_other_start(witness: Hello, node: Hello) -> bool:
    """Return whether `witness` met a start of the node's store that is not in the node's past."""
    return any(
        KnownBoots(disk, boot).is_rolled_back(disk, node.boot, node.boot_history)
        for name, disk, boot in witness.witnessed
        if (name, disk) == (node.name, node.incarnation)
    )
