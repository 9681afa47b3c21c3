"""Exact SWIM transcripts for link failures, pauses and flapping, with the `lan` timing.

Each line is a simulated time in ms and a fault or a change in one node's view.
"""

from textwrap import dedent

import pytest

from dynamo.model.types import NodeId
from dynamo.testing.cluster.swim import SwimCluster

N1, N2 = NodeId("n1"), NodeId("n2")


def start_cluster(nodes: int = 4) -> SwimCluster:
    """Return a cluster that has run without faults for ten seconds."""
    cluster = SwimCluster(nodes, seed=1)
    cluster.run(10_000)
    assert cluster.story == []
    return cluster


def matches_transcript(cluster: SwimCluster, story: str) -> bool:
    actual = "\n".join(line.strip() for line in cluster.story)
    assert actual == dedent(story).strip(), f"\n{actual}"
    return True


def test_indirect_probes_bypass_a_broken_link() -> None:
    """n1 avoids n2 for requests but does not declare it dead, because other nodes reach it."""
    cluster = start_cluster()
    cluster.cut |= {(N1, N2), (N2, N1)}
    cluster.run(5_000)
    assert cluster.suspects("n1") == {N2}
    assert all(not cluster.suspects(name) for name in ("n3", "n4"))
    cluster.cut.clear()
    cluster.run(1_000)
    assert not cluster.suspects("n1")
    assert matches_transcript(
        cluster,
        """
        10562 n2: n1 is suspect
        10563 n2: n1 is alive, by hearsay
        10584 n1: n2 is suspect
        10585 n1: n2 is alive, by hearsay
        15084 n1: n2 is alive
        15112 n2: n1 is alive
        """,
    )


def test_paused_node_is_suspected_and_refutes() -> None:
    cluster = start_cluster()
    cluster.pause("n4")
    cluster.run(4_000)
    cluster.resume("n4")
    cluster.run(1_000)
    assert cluster.nodes[NodeId("n4")].metrics.refutations == 1
    assert matches_transcript(
        cluster,
        """
        10000 n4 is stopped
        10312 n2: n4 is suspect
        10434 n1: n4 is suspect
        10541 n3: n4 is suspect
        14000 n4 resumes
        14012 n2: n4 is alive
        14034 n1: n4 is alive
        14041 n3: n4 is alive
        """,
    )


def test_long_pause_marks_a_node_dead_until_it_resumes() -> None:
    cluster = start_cluster()
    cluster.pause("n4")
    cluster.run(10_000)
    cluster.resume("n4")
    cluster.run(1_000)
    assert matches_transcript(
        cluster,
        """
        10000 n4 is stopped
        10312 n2: n4 is suspect
        10434 n1: n4 is suspect
        10541 n3: n4 is suspect
        15862 n2: n4 is dead
        15984 n1: n4 is dead
        16091 n3: n4 is dead
        20000 n4 resumes
        20012 n2: n4 is alive
        20034 n1: n4 is alive
        20041 n3: n4 is alive
        """,
    )


def test_clean_shutdown_marks_a_node_left_until_it_restarts() -> None:
    cluster = start_cluster()
    cluster.leave("n4")
    cluster.run(2_000)
    cluster.start("n4", 2)
    cluster.run(2_000)
    assert matches_transcript(
        cluster,
        """
        10000 n4 leaves
        10000 n1: n4 is left
        10000 n3: n4 is left
        10000 n2: n4 is left
        12001 n4 starts
        12001 n1: n4 is alive
        12001 n2: n4 is alive
        12001 n3: n4 is alive
        """,
    )


@pytest.mark.compiled
@pytest.mark.slow
def test_flapping_node_waits_longer_each_time() -> None:
    cluster = start_cluster(3)
    for _ in range(5):
        cluster.pause("n3")
        cluster.run(1_500)
        cluster.resume("n3")
        cluster.run(1_500)
    cluster.run(30_000)
    assert matches_transcript(
        cluster,
        """
        10000 n3 is stopped
        10512 n2: n3 is suspect
        10584 n1: n3 is suspect
        11500 n3 resumes
        11512 n2: n3 is alive
        11534 n1: n3 is alive
        13000 n3 is stopped
        14084 n1: n3 is suspect
        14162 n2: n3 is suspect
        14500 n3 resumes
        14512 n2: n3 is alive
        14534 n1: n3 is alive
        16000 n3 is stopped
        17134 n1: n3 is suspect
        17312 n2: n3 is suspect
        17500 n3 resumes
        17512 n2: n3 is not trusted, for it comes and goes
        17534 n1: n3 is not trusted, for it comes and goes
        19000 n3 is stopped
        19362 n2: n3 is alive
        19384 n1: n3 is alive
        20134 n1: n3 is suspect
        20312 n2: n3 is suspect
        20500 n3 resumes
        20512 n2: n3 is not trusted, for it comes and goes
        20534 n1: n3 is not trusted, for it comes and goes
        22000 n3 is stopped
        23134 n1: n3 is suspect
        23312 n2: n3 is suspect
        23500 n3 resumes
        23512 n2: n3 is not trusted, for it comes and goes
        23534 n1: n3 is not trusted, for it comes and goes
        29784 n1: n3 is alive
        29812 n2: n3 is alive
        """,
    )


@pytest.mark.compiled
@pytest.mark.slow
def test_resumed_node_does_not_suspect_its_peers() -> None:
    cluster = start_cluster()
    cluster.pause("n1")
    cluster.run(60_000)
    cluster.resume("n1")
    cluster.run(1_000)
    assert not cluster.suspects("n1")
    assert not any(line.split()[1] == "n1:" for line in cluster.story)
