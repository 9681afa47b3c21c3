"""Run every check on a cluster's reports."""

from collections.abc import Callable, Iterator, Mapping
from types import MappingProxyType
from typing import Literal, NamedTuple, get_args

from dynamo.toolkit.health import (
    archives,
    availability,
    backlogs,
    copies,
    grants,
    hosts,
    redundancy,
    region_checks,
    restores,
    sickness,
)
from dynamo.toolkit.health.findings import ClusterReport, Finding, Severity
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.toolkit.health.reports import NodeReport


class Check(NamedTuple):
    """One line of `dynamo doctor`."""

    run: Callable[[ClusterReport], Iterator[Finding]]
    can_examine: Callable[[NodeReport], bool] = lambda _: True
    """Whether a member's report has what the check needs. By default any member's will do."""


def _has_status(node: NodeReport) -> bool:
    return node.is_reachable


def _has_host(node: NodeReport) -> bool:
    return node.host is not None


def _has_vitals(node: NodeReport) -> bool:
    return node.vitals is not None


def _has_backlogs(node: NodeReport) -> bool:
    return node.diagnostics.backlogs is not None


def _counts_packets(node: NodeReport) -> bool:
    return node.vitals is not None and node.vitals.packet_loss is not None


CHECKS: dict[str, Check] = {
    "nodes": Check(availability.check_nodes),
    "pauses": Check(sickness.check_pauses, _has_vitals),
    "links": Check(sickness.check_links, _counts_packets),
    "regions": Check(region_checks.check_regions, _has_status),
    "restores": Check(restores.check_restores),
    "backups": Check(archives.check_archives, _has_status),
    "quorums": Check(availability.check_quorums),
    "replication": Check(availability.check_replication, _has_host),
    "copies": Check(copies.check_copies, _has_status),
    "redundancy": Check(redundancy.check_redundancy),
    "clocks": Check(hosts.check_clocks, _has_status),
    "limits": Check(hosts.check_limits, _has_host),
    "disks": Check(hosts.check_disks, _has_vitals),
    "backlogs": Check(backlogs.check_backlogs, _has_backlogs),
    "versions": Check(hosts.check_versions, _has_status),
    "certificates": Check(hosts.check_certificates, _has_host),
    "grants": Check(grants.check_grants),
}


class Diagnosis(NamedTuple):
    """Pairs of a check's name and a finding, the most severe first."""

    findings: tuple[tuple[str, Finding], ...]
    checks: tuple[str, ...] = ()
    """The names of the checks that were run."""
    unexamined: Mapping[str, tuple[str, ...]] = MappingProxyType({})
    """By check, what it could not look at: members, `roles` or `recovery settings`."""

    def verdict(self, check: str | None = None) -> Literal["ok", "unknown", "warning", "critical"]:
        """Return the worst result of one check or of all. Notes count as `ok`.

        A single check is `unknown` if it found nothing, but could not look everywhere.
        """
        for name, finding in self.findings:
            if check in (None, name) and finding.severity != "note":
                return finding.severity
        return "unknown" if check in self.unexamined else "ok"

    def describe_gap(self, check: str) -> str:
        """Return text such as `n2 not checked`; empty if the check looked everywhere."""
        names = self.unexamined.get(check)
        return f"{format_names(names)} not checked" if names else ""

    def group_gaps(self) -> dict[str, list[str]]:
        """Return the checks that could not look everywhere, by the text of their gap."""
        groups: dict[str, list[str]] = {}
        for check in self.unexamined:
            groups.setdefault(self.describe_gap(check), []).append(check)
        return groups


def diagnose(cluster: ClusterReport) -> Diagnosis:
    """Run the `CHECKS` that apply to the cluster."""
    applies = {"regions": bool(cluster.regions), "backups": archives.has_archives(cluster)}
    names = tuple(name for name in CHECKS if applies.get(name, True))
    found = [(name, finding) for name in names for finding in CHECKS[name].run(cluster)]
    found.sort(key=lambda pair: get_args(Severity).index(pair[1].severity))
    members = cluster.of_workers.nodes.items()
    gaps = {
        name: tuple(at for at, report in members if not CHECKS[name].can_examine(report))
        for name in names
    }
    if cluster.direct_roles is None:
        gaps["grants"] = ("roles",)
    if cluster.recovery_tables is None and "backups" in gaps:
        gaps["backups"] += ("recovery settings",)
    return Diagnosis(tuple(found), names, {name: gap for name, gap in gaps.items() if gap})
