"""The file of `dynamo region add`, and the steps of a table's move."""

from pathlib import Path

import pytest

from dynamo.errors import InvalidRequest
from dynamo_client.cli.cluster_file import read_region_nodes
from dynamo_client.cli.table_move import plan_steps

HOLDERS = {"eu": 3, "us": 3, "ap": 2}
CART = {"n": 3, "r": 2, "w": 2, "regions": {"eu": 3}, "quorum": "local", "settling": False}


def read(tmp_path: Path, text: str) -> list[tuple]:
    (tmp_path / "us.yml").write_text(text)
    return [(n.name, n.seed, n.weight) for n in read_region_nodes(tmp_path / "us.yml", "us")]


def test_only_the_nodes_of_the_region_are_read(tmp_path: Path) -> None:
    text = """
defaults: {node: {region: us, port: 7400, durability: memory}}
nodes:
  eu1: {address: a.example, region: eu}
  us1: {address: b.example, weight: 2e0}
  us2:
"""
    assert read(tmp_path, text) == [("us1", "b.example:7400", 2), ("us2", "127.0.0.1:7400", 1)]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[",
        "- us1",
        "nodes: [us1]",
        "nodes: {us1: 7400}",
        "nodes: {us1: {}}",
        "nodes: {us1: {port: 1, adress: a.example}}",
        "nodes: {us1: {port: 1, region: us}, us2: {port: 2}}",
        "nodes: {us1: {port: 1, region: us}, us2: {port: 2, region: US}}",
        "nodes: {us1: {port: x}}",
        "nodes: {us1: {port: 7400, weight: [1]}}",
        "nodes: {us1: {port: 7400, address: 5}}",
        "nodes: {1: {port: 7400}}",
        "nodes: {eu1: {port: 7400, region: eu}}",
    ],
)
def test_a_bad_file_is_named(tmp_path: Path, text: str) -> None:
    with pytest.raises(InvalidRequest, match=r"us\.yml"):
        read(tmp_path, text)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match="cannot be read"):
        read_region_nodes(tmp_path / "none.yml", "us")


def test_a_move_to_more_replicas_keeps_the_overlap() -> None:
    single = {**CART, "n": 1, "r": 1, "w": 1, "regions": {"eu": 1}}
    last = plan_steps("cart", single, {"regions": "us:3"}, HOLDERS)[-1]
    assert (last["r"], last["w"]) == (2, 2)


def test_an_interrupted_move_plans_the_same_steps() -> None:
    steps = plan_steps("cart", CART, {"regions": "us:3"}, HOLDERS)
    assert [step["regions"] for step in steps] == [{"eu": 3, "us": 3}, "us:3"]
    moving = {**CART, "regions": {"eu": 3, "us": 3}, "moving_from": {"eu": 3}, "settling": True}
    assert plan_steps("cart", moving, {"regions": "us:3"}, HOLDERS) == steps


@pytest.mark.parametrize(
    "changes",
    [
        {"regions": "ap:3"},
        {"regions": "us:1", "w": 2},
        {"regions": "us:3,ap:2"},
        {"regions": "us:3", "ttl": "soon"},
        {"regions": "us:3", "colour": "red"},
        {"regions": "us:3", "n": 2},
        {"regions": "us:3", "conflict_rule": "lww"},
    ],
)
def test_a_bad_last_step_prevents_the_first(changes: dict) -> None:
    with pytest.raises(InvalidRequest):
        plan_steps("cart", {**CART, "conflict_rule": "siblings"}, changes, HOLDERS)
