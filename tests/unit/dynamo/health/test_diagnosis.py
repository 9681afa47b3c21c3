"""Each fault gives its finding, with the right severity and node, and no other."""

from collections.abc import Collection
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.toolkit.health.backlogs import predict_full_s
from dynamo.toolkit.health.copies import TableCopies, report_copies
from dynamo.toolkit.health.diagnosis import diagnose
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.losses import Impact, TableImpact, predict_losses
from dynamo.toolkit.health.reports import (
    ArchiveStatus,
    Backlogs,
    CopyGroup,
    Diagnostics,
    DiskStatus,
    HostFacts,
    JobLag,
    NodeReport,
    NodeStatus,
    OpenRestore,
    PeerView,
    RingChange,
    Versions,
    Vitals,
)
from dynamo.toolkit.health.stopping import assess_stop

GIB, DAY_S, NOW_S = 1 << 30, 86_400, 1_800_000_000
DISK = DiskStatus(used_bytes=GIB, limit_bytes=900 * GIB, free_bytes=50 * GIB, reserve_bytes=GIB)
HOST = HostFacts(
    wall_ms=NOW_S * 1000,
    release="1.0",
    skew_limit_ms=500,
    clients_limit=100,
    clients_configured=100,
    disk_total_bytes=1000 * GIB,
    memtable_limit_bytes=100,
    hints_limit_bytes=100,
    certificate_expiry_s={"node": NOW_S + 31 * DAY_S, "ca": NOW_S + 900 * DAY_S},
)
VITALS = Vitals(packet_loss={})
SLOPPY = TableConfig("cart", TableId(1))
STRICT = TableConfig("order", TableId(2), r=1, w=3, sloppy=False)
STRONG = TableConfig("ledger", TableId(3), conflict_rule="strong")


@pytest.fixture(scope="module", autouse=True)
def generous_timeouts() -> None:
    """Keep the shipped thresholds: nothing is measured here."""


def build_cluster(
    size: int = 3, down: Collection[str] = (), tables: Collection[TableConfig] = (SLOPPY,)
) -> ClusterReport:
    names = [f"n{number + 1}" for number in range(size)]
    ring = plan(tuple(Member(NodeId(name), name, "", 1.0) for name in names), 32, 3).ring
    nodes = {name: NodeReport("h:1", reason="refused") for name in names}
    for name in set(names) - set(down):
        others = [other for other in names if other != name]
        status = NodeStatus(
            "serving",
            peers={other: "down" if other in down else "up" for other in others},
            members=dict.fromkeys(others, PeerView()),
            protocol=Versions(10, 10),
            disk=DISK,
        )
        nodes[name] = NodeReport("h:1", status, Diagnostics(HOST, vitals=VITALS))
    return ClusterReport(Rings(ring), list(tables), nodes)


def alter(cluster: ClusterReport, name: str, **fields: Any) -> ClusterReport:
    """Change fields of a node's status or host facts."""
    node = cluster.nodes[name]
    host = {key: fields.pop(key) for key in HostFacts.__struct_fields__ if key in fields}
    vitals = {key: fields.pop(key) for key in Vitals.__struct_fields__ if key in fields}
    backlogs = {key: fields.pop(key) for key in Backlogs.__struct_fields__ if key in fields}
    diagnostics = Diagnostics(
        replace(HOST, **host), vitals=replace(VITALS, **vitals), backlogs=Backlogs(**backlogs)
    )
    changed = NodeReport("h:1", replace(node.status, **fields), diagnostics)
    return cluster._replace(nodes={**cluster.nodes, name: changed})


def summarize(cluster: ClusterReport) -> list[tuple[str, str, str | None]]:
    findings = diagnose(cluster).findings
    assert all(found.problem and found.remedy for _, found in findings)
    return [(check, found.severity, found.node) for check, found in findings]


def test_a_healthy_cluster_has_no_findings() -> None:
    assert summarize(build_cluster()) == []
    assert diagnose(build_cluster()).verdict() == "ok"


@pytest.mark.parametrize(
    ("quarantined", "commands"),
    [
        ((), ["dynamo member force n1 n2"]),
        (("damaged-1",), ["dynamo-node recover", "dynamo member force n1 n2"]),
    ],
)
def test_lost_votes_are_forced_only_after_a_recovery(
    quarantined: tuple[str, ...], commands: list[str]
) -> None:
    cluster = alter(build_cluster(), "n1", waits_for_vote=True)
    cluster = alter(cluster, "n2", waits_for_vote=True, quarantined=quarantined)
    (found,) = [found for check, found in diagnose(cluster).findings if check == "quorums"]
    assert found.remedy.split("`")[1::2] == commands


@pytest.mark.parametrize(
    ("fields", "check", "severity"),
    [
        ({"partitions_missing": 3}, "nodes", "warning"),
        ({"peers": {"n1": "up", "n3": "down"}}, "nodes", "warning"),
        ({"hints_bytes": 81}, "replication", "warning"),
        ({"copies": (CopyGroup(compared_age_ms=700_000),)}, "replication", "warning"),
        ({"clients_limit": 40}, "limits", "warning"),
        ({"clients": 91}, "limits", "warning"),
        ({"memtable_bytes": 95}, "limits", "warning"),
        ({"disk": replace(DISK, free_bytes=5 * GIB)}, "disks", "warning"),
        ({"disk": replace(DISK, used_bytes=850 * GIB)}, "disks", "warning"),
        ({"disk": replace(DISK, full=True)}, "disks", "critical"),
        ({"disk": replace(DISK, warning="no space")}, "disks", "warning"),
        ({"disk_wait_s": 10.0}, "disks", "warning"),
        ({"disk_sync_s": 0.1}, "disks", "warning"),
        ({"paused_share": 0.2}, "pauses", "warning"),
        ({"damaged_keys": 1}, "disks", "warning"),
        ({"durability": "interval"}, "disks", "warning"),
        ({"certificate_expiry_s": {"node": NOW_S + 29 * DAY_S}}, "certificates", "warning"),
        ({"certificate_expiry_s": {"ca": NOW_S + DAY_S}}, "certificates", "critical"),
        ({"certificate_expiry_s": {"node": NOW_S - 1}}, "certificates", "critical"),
        ({"tls_reload_failed": True}, "certificates", "warning"),
    ],
)
def test_a_fault_of_one_node(fields: dict[str, Any], check: str, severity: str) -> None:
    cluster = alter(build_cluster(), "n2", **fields)
    assert summarize(cluster) == [(check, severity, "n2")]
    assert diagnose(cluster).verdict() == diagnose(cluster).verdict(check) == severity


@pytest.mark.parametrize(("mode", "count"), [("", 1), ("optional", 1), ("required", 0)])
def test_plaintext_beyond_loopback(mode: str, count: int) -> None:
    cluster = alter(build_cluster(), "n2", listens_beyond_loopback=True, tls_mode=mode)
    assert summarize(cluster) == [("certificates", "warning", None)] * count


def test_index_keys_on_an_encrypted_node_are_noted() -> None:
    rows = TableConfig("tx-index.people", TableId(4), conflict_rule="lww")
    disk, plain = replace(DISK, encryption={"active_key": 1}), build_cluster(tables=[rows])
    assert summarize(plain) == summarize(alter(build_cluster(), "n2", disk=disk)) == []
    ((_, note),) = diagnose(alter(plain, "n2", disk=disk)).findings
    assert (note.severity, "people" in note.problem) == ("note", True)


def test_work_in_progress_is_healthy() -> None:
    cluster = alter(build_cluster(), "n1", change=RingChange("join n4", 9, 2))
    assert summarize(cluster) == [("replication", "note", None)]
    assert diagnose(cluster).verdict() == "ok"


def test_hints_are_missing_copies_once_their_owner_runs() -> None:
    down = alter(build_cluster(down=["n3"]), "n1", hints={"n3": 5})
    assert summarize(down) == [("nodes", "warning", "n3"), ("replication", "note", "n3")]
    assert summarize(alter(build_cluster(), "n1", hints={"n3": 5})) == [("copies", "warning", "n3")]


def build_confirmed(down: Collection[str] = (), **unconfirmed: Any) -> ClusterReport:
    """Each keyword gives a member's unconfirmed partitions of `ledger`, by co-owner."""
    cluster = build_cluster(down=down, tables=(SLOPPY, STRONG))
    for name, _ in list(cluster.statuses()):
        ages = {"compared_age_ms": 1000 * int(name[1]), "swept_age_ms": 60_000}
        ledger = CopyGroup(("ledger",), 32, unconfirmed.get(name, {}), **ages)
        copies = CopyGroup(("cart",), 32, **ages), ledger
        cluster = alter(cluster, name, copies=copies, in_sync_age_ms=10**9)
    return cluster


def test_a_node_that_is_behind_is_named_with_its_tables_and_blocks_other_stops() -> None:
    assert summarize(build_confirmed()) == []
    cluster = build_confirmed(n2={"n1": (0, 1), "n3": (1, 5)})
    assert summarize(cluster) == [("copies", "warning", "n2")]
    assert report_copies(cluster) == [
        TableCopies(("ledger",), {"n2": 3}, (), True, 3000, 60_000),
        TableCopies(("cart",), {}, (), True, 3000, 60_000),
    ]
    assert [assess_stop(cluster, at).verdict for at in cluster.nodes] == [
        "unsafe",
        "safe",
        "unsafe",
    ]
    one_copy = (TableImpact(("ledger",), Impact(one_copy=3), ()),)
    assert [loss.impacts for loss in predict_losses(cluster)[:3]] == [one_copy, (), one_copy]


def test_a_node_that_is_down_is_not_checked_and_puts_no_other_behind() -> None:
    cluster = build_confirmed(["n3"], n1={"n3": (0,)}, n2={"n3": (0,)})
    assert {each.describe_copies() for each in report_copies(cluster)} == {"n3 not checked"}
    assert diagnose(cluster).verdict("copies") == "unknown"


@pytest.mark.parametrize(
    ("size", "down", "table", "failing"),
    [
        (3, ["n2"], SLOPPY, []),
        (3, ["n2"], STRONG, []),
        (3, ["n2"], STRICT, ["for writes in 32 of 32"]),
        (3, ["n2", "n3"], SLOPPY, ["for reads and writes in 32 of 32", "1 of 3 members"]),
        (5, ["n2", "n3"], SLOPPY, ["for reads in"]),
        (5, ["n2", "n3"], STRONG, ["for reads and writes"]),
    ],
)
def test_lost_quorums(size: int, down: list[str], table: TableConfig, failing: list[str]) -> None:
    findings = diagnose(build_cluster(size, down, [table])).findings
    critical = [found.problem for _, found in findings if found.severity == "critical"]
    assert all(text in problem for text, problem in zip(failing, critical, strict=True))
    assert [found.node for check, found in findings if check == "nodes"] == down


def test_a_node_that_only_its_peers_reach_still_counts_for_quorums() -> None:
    cluster = alter(build_cluster(3, ["n2"], [STRICT]), "n1", peers={"n2": "up", "n3": "up"})
    assert summarize(cluster) == [("nodes", "warning", "n2")]


@pytest.mark.parametrize(
    ("ahead_ms", "severities"), [(240, []), (300, ["warning"]), (-2000, ["critical"])]
)
def test_only_the_wrong_clock_is_blamed(ahead_ms: int, severities: list[str]) -> None:
    ahead, behind = PeerView(clock_ahead_ms=ahead_ms), PeerView(clock_ahead_ms=-ahead_ms)
    cluster = alter(build_cluster(), "n2", members={"n1": behind, "n3": behind})
    cluster = alter(cluster, "n1", members={"n2": ahead, "n3": PeerView()})
    cluster = alter(cluster, "n3", members={"n2": ahead, "n1": PeerView()})
    assert summarize(cluster) == [("clocks", severity, "n2") for severity in severities]


def test_slow_responses_are_not_mistaken_for_skew() -> None:
    late = PeerView(clock_ahead_ms=-900)
    assert summarize(alter(build_cluster(), "n2", members={"n1": late, "n3": late})) == []


def test_versions() -> None:
    cluster = build_cluster()
    assert summarize(alter(cluster, "n2", release="1.1")) == [("versions", "warning", None)]
    for name in cluster.nodes:
        cluster = alter(cluster, name, protocol=Versions(9, 10))
    assert summarize(cluster) == [("versions", "note", None)]


def test_a_node_that_did_not_shut_down_may_need_a_restart() -> None:
    cluster = build_cluster(down=["n2"])
    ((_, silent),) = diagnose(cluster).findings
    assert silent.remedy.startswith("Start n2, or restart it")
    cluster = alter(cluster, "n1", members={"n2": PeerView(state="left"), "n3": PeerView()})
    ((_, stopped),) = diagnose(cluster).findings
    assert stopped.remedy.startswith("Start n2;")


def test_many_tables_do_not_hide_that_a_stop_blocks_changes() -> None:
    tables = [TableConfig(f"t{number}", TableId(number)) for number in range(1, 9)]
    (blocker,) = assess_stop(build_cluster(down=["n3"], tables=tables), "n1").blockers
    assert "tables t1, t2, " in blocker
    assert blocker.endswith("2 more, or for table and member changes")


def test_one_lossy_link_makes_no_node_sick() -> None:
    cluster = alter(build_cluster(), "n2", packet_loss={"n1": 0.1, "n3": 0.0})
    assert (summarize(cluster), cluster.find_sick()) == ([("links", "warning", "n1")], {})
    cluster = alter(cluster, "n3", packet_loss={"n2": 0.1})
    assert summarize(cluster) == [("links", "warning", "n2")]
    assert cluster.find_sick() == {"n2": "packet loss"}


def test_a_node_that_has_not_caught_up_blocks_a_stop_unless_it_is_the_sick_one() -> None:
    behind = (CopyGroup((SLOPPY.name,), 32, unconfirmed={"n1": (1, 2), "n3": (1, 2)}),)
    assert assess_stop(alter(build_cluster(), "n2", copies=behind), "n3").verdict == "unsafe"
    sick = alter(build_cluster(), "n2", copies=behind, disk_wait_s=60.0)
    assert assess_stop(sick, "n2").verdict == "safe"


@pytest.mark.parametrize(("tables", "option"), [((), "--abort`"), (("cart",), "--table cart`")])
def test_an_unfinished_restore_is_reported_once(tables: tuple[str, ...], option: str) -> None:
    cluster, restores = build_cluster(), (OpenRestore(tables, NOW_S * 1000),)
    nodes = {
        name: node._replace(status=replace(node.status, restores=restores))
        for name, node in cluster.nodes.items()
    }
    ((check, finding),) = diagnose(cluster._replace(nodes=nodes)).findings
    assert (check, finding.severity, option in finding.remedy) == ("restores", "critical", True)


@pytest.mark.parametrize(("age_s", "count"), [(60, 1), (90_000, 0)])
def test_transactions_that_may_be_torn_are_noted_for_a_day(age_s: int, count: int) -> None:
    names = "tx.orders", "tx-catalog"
    tables = [TableConfig(name, at, conflict_rule="strong") for at, name in enumerate(names, 2)]
    cluster = build_cluster(tables=tables)
    for name in cluster.nodes:
        cluster = alter(cluster, name, torn_ms=(NOW_S - age_s) * 1000)
    found = [each for check, each in diagnose(cluster).findings if check == "restores"]
    assert [(each.severity, "in orders" in each.problem) for each in found] == count * [
        ("note", True)
    ]


@pytest.mark.parametrize(
    ("lags_s", "has_archiver", "advice"),
    [
        ((20, 20, 20), True, None),
        ((90, 90, 5), False, "dynamo backup stop"),
        ((90, 90, 90), True, "first backup"),
        ((20, 20, 90), True, "has not reached n3"),
    ],
)
def test_a_stalled_archive_is_reported_once(
    lags_s: tuple[int, ...], has_archiver: bool, advice: str | None
) -> None:
    cluster, nodes = build_cluster(), {}
    assert "backups" not in diagnose(cluster).checks
    for (name, node), lag_s in zip(cluster.nodes.items(), lags_s, strict=True):
        archives = {"s3://acme": ArchiveStatus(1000 * lag_s, has_archiver)}
        nodes[name] = node._replace(status=replace(node.status, archives=archives))
    diagnosis = diagnose(cluster._replace(nodes=nodes))
    assert "backups" in diagnosis.checks
    found = [advice in each.problem + each.remedy for _, each in diagnosis.findings]
    assert found == ([True] if advice else [])


def list_backlogs(cluster: ClusterReport) -> list[str]:
    return [found.problem for check, found in diagnose(cluster).findings if check == "backlogs"]


def test_a_backlog_names_its_cause_and_the_time_left() -> None:
    jobs = {"tombstone": JobLag(300, is_growing=True), "expiry": JobLag(60)}
    growth = {"growth_bytes_per_s": GIB / 1024, "observed_s": 60}
    assert list_backlogs(alter(build_cluster(down=["n3"]), "n1", jobs=jobs, **growth)) == [
        "Tombstone GC is 5 min behind on n1, and the lag is growing: it needs all owners, and n3 "
        "is down. The data of n1 grows by 3.5 GiB an hour, and its disk will last 13 h"
    ]
    behind = alter(build_cluster(), "n1", jobs={"of_a_later_release": JobLag(61)})
    assert "amount of work" in list_backlogs(behind)[0]
    assert "n2 (hung disk)" in list_backlogs(alter(behind, "n2", disk_wait_s=11))[0]
    assert "n2 (rebuilding)" in list_backlogs(alter(behind, "n2", partitions_missing=1))[0]
    assert diagnose(behind).unexamined["backlogs"] == ("n2", "n3")


@pytest.mark.parametrize(
    ("down", "hours", "severities"),
    [([], 64, []), (["n3"], 200, []), (["n3"], 64, ["warning"]), (["n3"], 5, ["critical"])],
)
def test_a_filling_disk_is_reported_in_time_to_replace_a_dead_node(
    down: list[str], hours: int, severities: list[str]
) -> None:
    growth = {"growth_bytes_per_s": 49 * GIB / hours / 3600, "observed_s": 600}
    findings = diagnose(alter(build_cluster(down=down), "n1", **growth)).findings
    found = [each for check, each in findings if check == "backlogs"]
    assert [each.severity for each in found] == severities
    assert all("Start n3" in each.remedy and "replace" in each.remedy for each in found)


def test_nodes_on_one_file_system_fill_it_together() -> None:
    cluster = build_cluster()
    for name, device in ("n1", 1), ("n2", 1), ("n3", 2):
        cluster = alter(cluster, name, growth_bytes_per_s=GIB / 128, observed_s=600, device=device)
    assert [predict_full_s(cluster, name) for name in cluster.nodes] == [3136, 3136, 6272]
    assert [each[1] for each in summarize(cluster)] == ["critical", "critical", "warning"]
    burst = alter(build_cluster(), "n1", growth_bytes_per_s=GIB, observed_s=60)
    assert summarize(burst) == []


@pytest.mark.parametrize(("field", "level"), [("unequal", "note"), ("diverged", "warning")])
def test_copies_are_complete_only_if_their_hashes_were_equal(field: str, level: str) -> None:
    groups = CopyGroup(("cart",), 32), CopyGroup(("ledger",), 32, **{field: {"n3": (0, 4)}})
    cluster = alter(build_confirmed(), "n1", copies=groups)
    cart, ledger = sorted(report_copies(cluster))
    assert (cart.describe_copies(), cart.level, ledger.level) == ("complete", "ok", level)
    assert "2 partitions" in ledger.describe_copies()
    assert summarize(cluster) == ([("copies", "warning", None)] if level == "warning" else [])


def test_reverted_nodes_are_named_in_the_command_that_strong_tables_wait_for() -> None:
    fields = {"partitions_missing": 3, "partitions_merged": 3, "waits_for_consent": True}
    cluster = alter(alter(build_cluster(), "n1", **fields), "n2", **fields)
    remedies = {found.remedy for check, found in diagnose(cluster).findings if check == "quorums"}
    assert remedies == {"Run `dynamo member force n1 n2`."}
