"""What each loss does to each table, and the findings about redundancy."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import TableConfig
from dynamo.model.system_tables import SHARED
from dynamo.model.types import NodeId, TableId
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import summarize_losses
from dynamo.toolkit.health.losses import Impact, LossModel, predict_losses
from dynamo.toolkit.health.redundancy import check_redundancy
from dynamo.toolkit.health.reports import (
    Diagnostics,
    HostFacts,
    NodeReport,
    NodeStatus,
)
from dynamo.toolkit.health.serving import find_unserved_table
from dynamo.toolkit.health.stopping import assess_stop

Q = 32


def strong(name: str, n: int = 3) -> TableConfig:
    return TableConfig(name, TableId(1), n, 1, 1, "strong")


def build_cluster(
    addresses: Sequence[str] = "abc",
    tables: Sequence[TableConfig] = (strong("ledger"),),
    *,
    hosts: Sequence[str] = (),
    zones: Sequence[str] = (),
    machines: Sequence[str] = (),
) -> ClusterReport:
    """The arguments have one entry for each node."""
    names = [NodeId(f"n{number + 1}") for number in range(len(addresses))]
    blank = [""] * len(names)
    members = list(
        map(Member, names, hosts or names, zones or blank, [1.0] * len(names), strict=False)
    )
    ring = plan(members, Q, max(table.n for table in tables)).ring
    status = NodeStatus("serving")
    nodes = {
        name: NodeReport("h:1", status, Diagnostics(HostFacts(machine=machine)))
        for name, machine in zip(names, machines or blank, strict=True)
    }
    return ClusterReport(Rings(ring), tables, nodes, dict(zip(names, addresses, strict=True)))


def check(cluster: ClusterReport) -> list[Finding]:
    return list(check_redundancy(cluster))


@pytest.mark.compiled
@pytest.mark.slow
@given(st.sets(st.integers(1, 5)), st.sets(st.integers(1, 5)), st.integers(1, 4), st.data())
def test_impacts_match_a_count_of_each_partition(
    lost_numbers: set[int], down_numbers: set[int], n: int, data: st.DataObject
) -> None:
    r, w = data.draw(st.integers(1, n)), data.draw(st.integers(1, n))
    cluster = build_cluster("abcde", [TableConfig("t", TableId(1), n, r, w, sloppy=False)])
    lost, down = ({f"n{each}" for each in numbers} for numbers in (lost_numbers, down_numbers))
    owners = [set(each[:n]) for each in cluster.rings.ring.owners]
    expected = Impact(
        sum(len(each - lost - down) < r for each in owners),
        sum(len(each - lost - down) < w for each in owners),
        sum(len(each & lost) >= w for each in owners),
        sum(each <= lost for each in owners),
    )
    found = LossModel(cluster).assess(lost, down)
    assert [each.impact for each in found] == ([expected] if any(expected) else [])


def test_fallback_nodes_keep_a_table_writable_but_have_none_of_its_data() -> None:
    cluster = build_cluster("abcd", [TableConfig("cache", TableId(1), 1, 1, 1)])
    ((_, impact, _),) = LossModel(cluster).assess(["n1"])
    assert impact == Impact(unreadable=Q // 4, unwritable=0, at_risk=Q // 4, destroyed=Q // 4)


def test_a_transactional_table_fares_like_the_worst_table_behind_it() -> None:
    tables = [strong(name, 1 if name == "tx-catalog" else 3) for name in SHARED]
    tables += [strong("tx.orders"), strong("tx.ledger"), strong("ledger"), strong("tx.lo.ng")]
    tables += [strong("tx-index.orders", 1)]
    cluster = build_cluster("abcd", tables)._replace(long_names={"lo.ng": "long"})
    assert {(each.tables, each.through) for each in LossModel(cluster).assess(["n1"])} == {
        (("long", "tx.ledger"), ("tx-catalog",)),
        (("orders",), ("indexes", "tx-catalog")),
    }
    tables.append(strong("tx.old", 1))
    own, shared = check(build_cluster("abcd", tables))
    assert "`dynamo table alter old n=3`" in own.remedy
    assert "N is 1 for tx-catalog, tx-index.orders, needed by tables lo.ng, old," in shared.problem


def test_hundreds_of_tables_take_a_few_lines() -> None:
    cluster = build_cluster("abcdefgh", [strong(f"t{number:03}", 1) for number in range(500)])
    (finding,) = check(cluster)
    assert "t005 and 494 more" in finding.problem
    (scenario,) = summarize_losses(predict_losses(cluster))
    ((effect, tables, *_),) = scenario.effects
    assert (len(scenario.domains), effect, len(tables)) == (8, "data lost", 500)


@pytest.mark.parametrize(
    ("cluster", "command"),
    [
        (build_cluster("aabc"), "hosts n1=a n2=a`"),
        (build_cluster(["127.0.0.1"] * 2 + ["127.0.0.2", "127.0.0.3"], machines="mmmm"), "n2=127"),
        (build_cluster("abcd", machines="mmpq"), "hosts n2=n1`"),
        (build_cluster("abc", machines="mmm"), "hosts n2=n1 n3=n1`"),
        (build_cluster("aabc", machines=["m", "", "p", "q"]), "hosts n1=a n2=a`"),
        (build_cluster("abcd", machines="mmpq", hosts=["n1", "x y", "p", "q"]), "hosts 'n1=x y'`"),
        (build_cluster("aabc", zones="xyzz"), "hosts n1=a n2=x/a`"),
    ],
)
def test_replicas_on_one_machine_are_reported_with_the_command(
    cluster: ClusterReport, command: str
) -> None:
    (finding,) = check(cluster)
    assert finding.severity == "warning"
    assert command in finding.remedy
    hosts = [each for each in predict_losses(cluster) if each.domain.kind == "host"]
    loss = next(each for each in hosts if each.domain.nodes[:2] == ("n1", "n2"))
    assert loss.impacts[0].impact.unreadable > 0


@pytest.mark.parametrize(
    ("cluster", "severities"),
    [
        (build_cluster(["127.0.0.1"] * 4, machines="mmmm"), []),
        (build_cluster(["127.0.0.1"], [strong("t", 1)]), []),
        (build_cluster("aabbcc", hosts="aabbcc", machines="mmppqq"), []),
        (build_cluster(["proxy"] * 3, machines="mpq"), []),
        (build_cluster("abc", zones="xyz"), []),
        (build_cluster("abc", hosts="aaa", machines="mmm"), ["note"]),
        (build_cluster("abcd", zones="xxyy"), ["note"]),
        (build_cluster("aabb", hosts="aabb"), ["warning"]),
        (build_cluster("abc", [strong("t", 2)]), ["warning"]),
    ],
)
def test_what_the_ring_knows(cluster: ClusterReport, severities: list[str]) -> None:
    assert [finding.severity for finding in check(cluster)] == severities


def test_losses_count_the_voters_and_the_nodes_that_are_down() -> None:
    cluster = build_cluster()
    assert not any(each.impacts or each.blocks_changes for each in predict_losses(cluster))
    losses = predict_losses(cluster._replace(voters=["n1"]))
    assert {each.domain.name for each in losses if each.blocks_changes} == {"n1"}
    for status in (NodeStatus(), NodeStatus("rebuilding", partitions_missing=1)):
        nodes = {**cluster.nodes, "n3": NodeReport("h:1", status)}
        first, _, third, *_ = predict_losses(cluster._replace(nodes=nodes))
        assert first.impacts[0].impact == Impact(Q, Q, 0, 0)
        assert first.blocks_changes == (status.state == "unreachable")
        assert (third.impacts, third.blocks_changes) == ((), False)


@pytest.mark.slow
@given(st.sets(st.sampled_from(["n1", "n2", "n3", "n4", "n5"])), st.integers(1, 4), st.data())
def test_sloppy_reads_need_r_nodes_and_pr_owners(
    down: set[str], n: int, data: st.DataObject
) -> None:
    r = data.draw(st.integers(1, n))
    w = data.draw(st.integers(1, n))
    pr = data.draw(st.none() | st.integers(0, r))
    table = TableConfig("t", TableId(1), n, r, w, pr=pr)
    cluster = build_cluster("abcde", [table])
    up = {*cluster.rings.members} - down
    left = [len(up.intersection(each[:n])) for each in cluster.rings.ring.owners]
    served = [each for each in left if len(up) >= r and each >= (r if pr is None else pr)]
    expected = Impact(
        unreadable=Q - len(served),
        unwritable=Q * (len(up) < w),
        partial=sum(each < r for each in served),
        ownerless=served.count(0),
    )
    found = LossModel(cluster).assess((), down)
    assert [each.impact for each in found] == ([expected] if any(expected) else [])
    is_served = find_unserved_table([table], cluster.rings, up) is None
    assert is_served == (expected.unreadable == expected.unwritable == 0)


def test_a_safe_stop_does_not_rely_on_partial_reads() -> None:
    cluster = build_cluster("abcde", [TableConfig("t", TableId(1), 3, 3, 1, pr=1)])
    assert "no quorum for table t" in assess_stop(cluster, "n1").caveats[0]
