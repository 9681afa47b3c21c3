"""Which tables may lack copies, and when each was last compared and swept.

See design/security.md#safe-stops.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.placements import count_owners
from dynamo.model.workers import node_of
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names, name_tables
from dynamo.toolkit.health.losses import UserTable, list_user_tables
from dynamo.toolkit.health.reports import CopyGroup, HostFacts
from dynamo.util.quantities import format_count, format_elapsed

SWEEP_LATE_S = 7 * 86_400
"""The alert of deploy/monitoring uses the same threshold."""
_MEANWHILE = "Stop no other node meanwhile."


class TableCopies(NamedTuple):
    """The state of some tables, each with the indexes and system tables that it depends on."""

    tables: tuple[str, ...]
    unconfirmed: Mapping[str, int]
    """By node, the partitions in which it may lack writes that a responding co-owner has."""
    not_checked: tuple[str, ...]
    """The owners that have not reported on their copies."""
    has_co_owners: bool
    compared_age_ms: int | None
    """Of the oldest comparison between two owners; None if one has not happened yet."""
    swept_age_ms: int | None
    """Of the oldest sweep of a partition; None if an owner has not finished its first."""
    unequal: int = 0
    """The partitions whose hashes differed when last compared, as beside a hot item."""
    diverged: Mapping[str, int] = {}
    """By pair of nodes, the partitions with a difference that repair does not remove."""

    @property
    def level(self) -> str:
        """`ok` if the copies are complete, otherwise `note` or `warning`."""
        if self.unconfirmed or self.diverged:
            return "warning"
        return "note" if self.unequal or self.not_checked or not self.has_co_owners else "ok"

    def describe_copies(self) -> str:
        """Return text such as `n2 may lack writes in 3 partitions`."""
        parts = [
            f"{node} may lack writes in {format_count(count, 'partition')}"
            for node, count in self.unconfirmed.items()
        ]
        parts += [
            f"{pair} differ in {format_count(count, 'partition')}"
            for pair, count in self.diverged.items()
        ]
        if self.unequal and not parts:
            parts.append(f"caught up; {format_count(self.unequal, 'partition')} not yet equal")
        parts += [f"{format_names(self.not_checked)} not checked"] if self.not_checked else []
        return "; ".join(parts) or ("complete" if self.has_co_owners else "one copy")

    def describe_comparison(self) -> str:
        return _format_age(self.compared_age_ms) if self.has_co_owners else "-"

    def describe_sweep(self) -> str:
        return _format_age(self.swept_age_ms)


def report_copies(cluster: ClusterReport) -> list[TableCopies]:
    """Return the state of every table. Those with the same trees share an entry; the worst lead."""
    members = cluster.of_workers
    unconfirmed, reported = members.find_unconfirmed(), list(members.list_copy_groups())
    indexes: dict[str, list[int]] = {}
    for index, (_, group) in enumerate(reported):
        for name in group.tables:
            indexes.setdefault(name, []).append(index)
    alike: dict[object, list[UserTable]] = {}
    for table in list_user_tables(cluster):
        key = frozenset((part.placement, *indexes.get(part.name, ())) for part in table.parts)
        alike.setdefault(key, []).append(table)
    entries = []
    for tables in alike.values():
        masks: dict[str, int] = {}
        groups: list[CopyGroup] = []
        unchecked: set[str] = set()
        diverged: dict[str, set[int]] = {}
        for part in tables[0].parts:
            own = dict(reported[index] for index in indexes.get(part.name, ()))
            groups += own.values()
            unchecked |= _list_owners(members, part) - own.keys()
            for pair, partitions in _list_diverged(own):
                diverged.setdefault(pair, set()).update(partitions)
            for member, mask in unconfirmed.get(part.name, {}).items():
                masks[node_of(member)] = masks.get(node_of(member), 0) | mask
        entry = TableCopies(
            tuple(table.name for table in tables),
            {node: mask.bit_count() for node, mask in sorted(masks.items())},
            tuple(sorted({*map(node_of, unchecked)})),
            count_owners(tables[0].items.placement) > 1,
            _find_oldest([each.compared_age_ms for each in groups if each.has_comparisons]),
            _find_oldest([each.swept_age_ms for each in groups]),
            len({at for each in groups for found in each.unequal.values() for at in found}),
            {pair: len(partitions) for pair, partitions in sorted(diverged.items())},
        )
        entries.append(entry)
    return sorted(entries, key=lambda each: (each.level != "warning", each.tables))


def check_copies(cluster: ClusterReport) -> Iterator[Finding]:
    """Find running nodes that may lack writes or stay different, and sweeps that do not finish."""
    lacking: dict[str, list[str]] = {}
    for entry in report_copies(cluster):
        for node in entry.unconfirmed:
            lacking.setdefault(node, []).extend(entry.tables)
        for pair in entry.diverged:
            yield Finding(
                "warning",
                f"{pair} keep different copies of {name_tables(entry.tables)}",
                "Run `dynamo repair`. If that does not help and one's disk was reverted, start it "
                "on an empty directory, and keep the old one.",
            )
    for node, names in sorted(lacking.items()):
        yield Finding(
            "warning",
            f"{node} may lack writes of {name_tables(sorted(names))}",
            "It catches up by itself, and sooner with `dynamo repair`. " + _MEANWHILE,
            node,
        )
    for node, status in cluster.statuses():
        if hints := sum(each.hints.get(node, 0) for _, each in cluster.statuses()):
            problem = f"{node} has yet to receive {format_count(hints, 'hint')}"
            yield Finding("warning", problem, f"`dynamo hints` shows them. {_MEANWHILE}", node)
        uptime_s = (cluster.nodes[node].host or HostFacts()).uptime_s
        ages_s = [group.measure_unswept_s(uptime_s) for group in status.copies]
        if (age_s := max(ages_s, default=0.0)) > SWEEP_LATE_S:
            yield Finding(
                "warning",
                f"{node} has not checked some records for damage for {format_elapsed(age_s)}",
                "Client load throttles the sweep: raise `background_share_min`, or add nodes.",
                node,
            )


def _list_diverged(groups: Mapping[str, CopyGroup]) -> Iterator[tuple[str, tuple[int, ...]]]:
    for member, group in groups.items():
        for peer, partitions in group.diverged.items():
            yield " and ".join(sorted({node_of(member), node_of(peer)})), partitions


def _list_owners(members: ClusterReport, table: TableConfig) -> set[str]:
    ring, placement = members.rings.ring, table.sides[0] if table.is_strong else table.placement
    return {each.node for each in ring.members if ring.primaries_of(each.node, placement)}


def _find_oldest(ages_ms: Sequence[int | None]) -> int | None:
    return None if None in ages_ms else max((age_ms or 0 for age_ms in ages_ms), default=None)


def _format_age(age_ms: int | None) -> str:
    return "not yet" if age_ms is None else f"{format_elapsed(age_ms / 1000)} ago"
