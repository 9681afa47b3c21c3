"""The changes of cluster.yml that a rolling restart cannot make, each with its procedure."""

from collections.abc import Sequence
from dataclasses import fields

from msgspec import Struct

from dynamo.limits import Limits
from dynamo.toolkit.health.loss_summary import name_tables
from dynamo.wire import Hello
from dynamo_node.config.layout import Layout

FIXED_PARTITIONS = (
    "it cannot change. Restore that value, or move the data to a new cluster "
    '(docs/reference/operations.md, "Get more partitions")'
)
TLS_PROCEDURE = (
    "To turn TLS on or off, first restart every node with `mode: optional`. To change the CA, "
    "first add the new one to every node's CA file (docs/operate/security.md)"
)
_FULL_STOP = "stop all nodes before you start any with the new value"
_RAISED_ONLY = ("key_bytes_max", "sort_key_bytes_max", "frame_bytes_max")
"""Below these limits, stored items could not be read or repaired."""


class StartSettings(Struct, frozen=True):
    """The settings of one start that a node may not change on its own. A storage format."""

    founding_limits: Limits
    limits: Limits
    address: str
    durability: str
    authorization: str
    tls: str
    """A digest of the mode and the certificates; empty without TLS."""
    layout: Layout | None = None


def explain_layout_edits(edits: Sequence[str]) -> str:
    """Return the refusal of the edits that only a command can apply."""
    return (
        f"a restart cannot apply these edits of cluster.yml. {'; '.join(edits)}. Restore the "
        "previous values and start this node; then follow those steps, and edit the file last"
    )


def explain_other_fingerprint(peer: Hello) -> str:
    """Return the setting that keeps a node from linking with a peer, and the remedy."""
    return (
        f"cluster.founding_limits: {peer.name} was founded with others, or is of another "
        "cluster. Remove the setting, and check that node's address"
    )


def explain_conflict(
    last: StartSettings, new: StartSettings, peer: Hello, strong: Sequence[str]
) -> str:
    """Return why a change is unsafe while the peer runs with its settings, or an empty string.

    `strong` are the names of the strong tables.
    """
    theirs = dict(zip([field.name for field in fields(Limits)], peer.limits, strict=False))
    for name in _RAISED_ONLY:
        before, after = getattr(last.limits, name), getattr(new.limits, name)
        if after < min(before, theirs.get(name, before)):
            return (
                f"limits.{name}: lowering it from {before} to {after} would make larger items "
                f"inaccessible. Restore it, or delete such items and {_FULL_STOP}"
            )
    is_first = new.durability not in (last.durability, peer.durability)
    if is_first and new.durability == "memory":
        return (
            "durability: `memory` would abandon the data on this node's disk. Restore "
            f"`{last.durability}`, or empty the node's directory to rebuild it from the others"
        )
    if strong and is_first and new.durability == "interval":
        return (
            f"durability: with `interval`, a node cannot serve the strong {name_tables(strong)}. "
            f"Restore `{last.durability}`, or first drop the strong and transactional tables"
        )
    is_unprepared = last.authorization == "disabled" and peer.authorization in ("", "disabled")
    if new.authorization == "required" and is_unprepared:
        return (
            "security.authorization: `required` would deny the clients that have no role yet. "
            "First restart every node with `permissive`, and create the users "
            f"(docs/operate/security.md); or {_FULL_STOP}"
        )
    return ""
