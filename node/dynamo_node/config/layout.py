"""The layout: the tables, and each node's place in the ring (design/security.md#changed-settings).

cluster.yml sets it at the founding, and commands change it afterwards. The file may therefore be
out of date. Only a value that was edited since a node's last start must agree with the cluster.
"""

import shlex
from collections.abc import Iterator
from hashlib import sha256

import msgspec

from dynamo.config import ClusterConfig
from dynamo.membership.topology import Topology
from dynamo.ring.ring import Member
from dynamo.ring.workers import merge_workers
from dynamo.toolkit.cluster_file.tables import (
    Settings,
    describe_tables,
    find_edits,
    list_table_edits,
)

UNAPPLIED_EDITS = "the cluster's data overrides edits of cluster.yml"
"""The log event."""


class Layout(msgspec.Struct, frozen=True):
    """Settings by the name of the table or node. A storage format."""

    tables: dict[str, Settings]
    nodes: dict[str, Settings]

    def compute_digest(self) -> str:
        """Omits the nodes without settings, because a joining node adds itself to the list."""
        plain = {"host": "", "zone": "", "weight": "1"}.items()
        nodes = {name: each for name, each in self.nodes.items() if not plain <= each.items()}
        regions = sorted({each["region"] for each in self.nodes.values()})
        encoded = msgspec.json.encode((self.tables, nodes, regions), order="sorted")
        return sha256(encoded).hexdigest()[:16]


def describe_layout(config: ClusterConfig) -> Layout:
    """Return the layout that cluster.yml states."""
    nodes: dict[str, Settings] = {
        at.name: _describe_node(Member(at.name, at.configured_host, at.zone, at.weight), at.region)
        for at in config.nodes
    }
    return Layout(describe_tables(config.tables), nodes)


def list_unapplied_edits(last: Layout, new: Layout, cluster: Topology) -> Iterator[str]:
    """Yield each edit that the cluster does not have, with the procedure that applies it.

    The file need not list every table and member, so a deleted entry is no edit.
    """
    yield from (
        line for _, line in list_table_edits(last.tables, new.tables, cluster.schema.tables)
    )
    for member in merge_workers((cluster.target or cluster.ring).members):
        if member.node in last.nodes and member.node in new.nodes:
            actual = _describe_node(member, cluster.region_of(member.node))
            edits = find_edits(last.nodes[member.node], new.nodes[member.node], actual)
            yield from _explain_node_edits(member.node, edits, actual)


def list_differences(config: ClusterConfig, cluster: Topology) -> list[str]:
    """Like `list_unapplied_edits`, for every value of the file, whenever it was edited."""
    layout = describe_layout(config)
    return [*list_unapplied_edits(Layout({}, {name: {} for name in layout.nodes}), layout, cluster)]


def _explain_node_edits(name: str, edits: Settings, actual: Settings) -> Iterator[str]:
    path, wanted = f"nodes.{name}", actual | edits
    if "weight" in edits:
        yield f"{path}.weight: run `dynamo member commit weight {name} {edits['weight']} --wait`"
    if paths := ", ".join(f"{path}.{field}" for field in ("host", "zone") if field in edits):
        zone = f"{wanted['zone']}/" if "zone" in edits else ""
        location = shlex.quote(f"{name}={zone}{wanted['host']}")
        yield f"{paths}: run `dynamo member commit hosts {location} --wait`"
    if "region" in edits and actual["region"]:
        yield f"{path}.region: remove the node, and add an empty one in {edits['region']}"
    elif "region" in edits:
        yield f"{path}.region: run `dynamo region init {edits['region']}`"


def _describe_node(member: Member, region: str) -> Settings:
    weight = f"{member.weight:.12g}"
    return {"host": member.host, "zone": member.zone, "weight": weight, "region": region}
