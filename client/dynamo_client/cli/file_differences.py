"""The parts of a cluster.yml that a change of members does not apply, and what applies each.

A difference is an *edit* unless every member started with the same entry. In that case a command
has changed the table since, and the file is merely outdated.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from dynamo.config import ClusterConfig
from dynamo.membership.topology import Topology
from dynamo.toolkit.cluster_file.start_settings import (
    TABLES,
    Digests,
    digest_settings,
    digest_tables,
    list_changed_settings,
)
from dynamo.toolkit.cluster_file.tables import describe_tables, list_table_edits
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.toolkit.health.reports import HostFacts

RESTART = "dynamo doctor --can-stop NODE --wait-s 600 && systemctl restart dynamo-node@NODE"


class FileDifferences(NamedTuple):
    """Each line names settings and a command. The fields are keys of the JSON output."""

    unapplied: list[str]
    outdated: list[str]
    unchecked: list[str]
    """The members in the file that have not reported their settings."""

    def format(self) -> list[str]:
        sections = {
            "a change of members does not apply these edits; afterwards, in order:": self.unapplied,
            "the file and the cluster also differ here; update the file, or:": self.outdated,
        }
        lines = []
        for heading, entries in sections.items():
            lines += [heading, *(f"  {entry}" for entry in entries)] if entries else []
        if self.unchecked:
            lines.append(f"the settings of {format_names(self.unchecked)} could not be compared")
        return lines


def compare_file(
    config: ClusterConfig, topology: Topology, hosts: Mapping[str, HostFacts]
) -> FileDifferences:
    """Compare the tables with the cluster's, and the other settings with those of each member."""
    started = {name: host.start_settings for name, host in hosts.items() if host.start_settings}
    digests, unapplied, outdated = digest_tables(config), list[str](), list[str]()
    for name, line in list_table_edits({}, describe_tables(config.tables), topology.schema.tables):
        is_edit = {each.get(TABLES + name) for each in started.values()} != {digests[TABLES + name]}
        (unapplied if is_edit else outdated).append(line)
    for table in topology.schema.tables:
        path = TABLES + table.name
        if path not in digests and any(path in each for each in started.values()):
            drop = f"dynamo table drop {table.name}"
            outdated.append(f"{path} is no longer listed: to delete its items, run `{drop}`")
    members = [node.name for node in config.nodes if node.name in topology.members]
    # The tables come first, because a node refuses to start with an unapplied edit of one.
    unapplied += _list_restarts(
        config, {name: started[name] for name in members if name in started}
    )
    return FileDifferences(unapplied, outdated, [name for name in members if name not in started])


def _list_restarts(config: ClusterConfig, started: Mapping[str, Digests]) -> Iterator[str]:
    changed = {
        name: paths
        for name, digests in started.items()
        if (paths := list_changed_settings(digests, digest_settings(config, name)))
    }
    if changed:
        paths = sorted({path for each in changed.values() for path in each})
        yield (
            f"{', '.join(paths)}: copy the file to {', '.join(changed)}, and restart one NODE at a "
            f"time; with systemd, run `{RESTART}`"
        )
