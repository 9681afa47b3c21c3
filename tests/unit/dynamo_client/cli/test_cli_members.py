"""`dynamo member`: plan output and argument checks."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from fakes.cluster import FakeCluster, reply
from fakes.cluster_thread import ClusterThread, cluster_thread
from typer.testing import CliRunner

from dynamo.messages.membership import ADMIN_REQUEST, ADMIN_RESPONSE
from dynamo_client.cli import app

Dynamo = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread(4) as cluster:
        yield cluster


@pytest.fixture
def dynamo(cluster: ClusterThread) -> Dynamo:
    return lambda *words: CliRunner().invoke(app, ["--seeds", cluster.seeds, *words])


@pytest.mark.slow
def test_join_plan_shows_gains_and_losses(dynamo: Dynamo) -> None:
    result = dynamo("member", "plan", "join", "n5", "--zone", "b")
    assert result.exit_code == 0
    head, *rows = result.stdout.splitlines()
    assert head.startswith("join n5 (host n5, zone b, weight 1): ")
    assert [row.split()[0] for row in rows[:5]] == ["n1", "n2", "n3", "n4", "n5"]
    assert "gives 0" in rows[4]


@pytest.mark.parametrize(
    ("words", "change"),
    [
        (("leave", "n4"), "leave n4"),
        (("replace", "n4", "n9", "--host", "h9"), "replace n4 by n9 (host h9, weight 1)"),
        (("weight", "n4", "0"), "weight of n4 = 0"),
    ],
)
def test_a_plan_in_json_lists_every_move(
    dynamo: Dynamo, words: tuple[str, ...], change: str
) -> None:
    result = dynamo("--json", "member", "plan", *words)
    assert result.exit_code == 0
    report = json.loads(result.stdout)
    assert report["change"] == change
    gained = [
        node for move in report["moves"] for node in move["after"] if node not in move["before"]
    ]
    assert report["copies"] == len(gained) > 0


@pytest.mark.slow
def test_invalid_change_is_a_usage_error(dynamo: Dynamo) -> None:
    for words, reason in (
        (("leave", "n7"), "unknown member n7"),
        (("join", "n1"), "n1 is a member already"),
        (("join", "n 9"), "must be 1 to 63 letters"),
    ):
        result = dynamo("member", "plan", *words)
        assert result.exit_code == 2
        assert reason in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("words", [("n2",), ("n2", "--yes"), ("n1", "n2", "n3", "n4", "--yes")])
def test_force_rejects_serving_members(dynamo: Dynamo, words: tuple[str, ...]) -> None:
    before = json.loads(dynamo("--json", "status").stdout)["ring_epoch"]
    result = dynamo("--json", "member", "force", *words)
    assert result.exit_code == 1
    assert json.loads(result.stdout)["not_lost"] == [word for word in words if word != "--yes"]
    assert "still serving: " in dynamo("member", "force", *words).stderr
    assert json.loads(dynamo("--json", "status").stdout)["ring_epoch"] == before


def test_force_rejects_unknown_members(dynamo: Dynamo) -> None:
    result = dynamo("member", "force", "n9", "n9")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "unknown member 'n9'; the members are n1, n2, n3, n4\n"


def test_missing_plan_or_commit_suggests_both(dynamo: Dynamo) -> None:
    result = dynamo("member", "leave", "n4")
    assert result.exit_code == 2
    assert "member commit leave` does it" in result.stderr


def test_version_option(dynamo: Dynamo) -> None:
    result = dynamo("--version")
    assert result.exit_code == 0
    assert re.fullmatch(
        r"dynamo \d+\.\d+\.\d+(\.dev\d+)? \(protocol \d+, .* core, .*\)\n", result.stdout
    )


@pytest.mark.parametrize("address", ["nonsense", "127.0.0.1", "", "a:1,b:2", "127.0.0.1:99999"])
def test_joining_address_requires_a_port(dynamo: Dynamo, address: str) -> None:
    result = dynamo("member", "commit", "join", "n5", "--address", address)
    assert result.exit_code == 2
    assert "is not HOST:PORT, such as 10.0.0.4:7400" in re.sub(r"[│\s]+", " ", result.output)


@pytest.mark.slow
@pytest.mark.parametrize("verdict", ["busy", "lost"])
def test_a_command_is_repeated_while_the_nodes_change_tables(verdict: str) -> None:
    def postpone(cluster: FakeCluster) -> None:
        for node in cluster.nodes.values():
            node.rule(ADMIN_REQUEST, reply(ADMIN_RESPONSE, verdict, 0, "tables first"), times=2)

    with cluster_thread(4) as cluster:
        cluster.do(postpone)
        words = ["--json", "--seeds", cluster.seeds, "member", "commit", "leave", "n4"]
        assert json.loads(CliRunner().invoke(app, words).stdout)["verdict"] == "won"
