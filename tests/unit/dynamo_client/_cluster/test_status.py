"""`status` with pending connections, and its summary of peer views."""

import pytest

from dynamo_client import connect
from dynamo_client._cluster import discovery
from dynamo_client.cli.commands.status import describe_peer_views
from dynamo_node import LocalCluster


@pytest.mark.slow
async def test_status_waits_for_a_pending_dial(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a loaded machine, `connect` may return before all links are open."""
    monkeypatch.setattr(discovery, "SETTLE_S", 0.0)
    async with LocalCluster(nodes=3) as cluster, connect(cluster.seeds.split(",")[0]) as db:
        nodes = (await db.status())["nodes"]
    assert {name: node["state"] for name, node in nodes.items()} == dict.fromkeys(
        ("n1", "n2", "n3"), "serving"
    )


def test_peer_views_are_listed_worst_first() -> None:
    def view(state: str, for_s: float, answers: bool = True) -> dict[str, object]:
        return {"state": state, "for_s": for_s, "answers": answers}

    nodes = {
        "n1": {"members": {"n3": view("suspect", 12.4, False), "n2": view("alive", 300)}},
        "n2": {"members": {"n3": view("alive", 70.0, False), "n1": view("alive", 300)}},
        "n3": {},
        "n4": {"members": {"n3": view("alive", 90), "n1": view("alive", 320.6)}},
        "n5": {"members": {"n3": view("suspect", 3)}},
    }
    assert describe_peer_views("n3", nodes) == (
        "suspect to n1 for 12 s; unsteady to n5 for 3 s; silent to n2 for 70 s; "
        "alive to n4 for 90 s"
    )
    assert describe_peer_views("n1", nodes) == "alive to n2, n4 for 321 s"
    assert describe_peer_views("n4", nodes) == ""
    nodes["n3"] = {"members": {"n4": view("left", 5, False)}}
    assert describe_peer_views("n4", nodes) == "stopped to n3 for 5 s", (
        "a stopped node is still a member"
    )
