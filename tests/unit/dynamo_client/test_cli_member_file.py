"""`dynamo member plan|commit --config`, and doctor's comparison of the ring with the nodes."""

import asyncio
import json
import re
import shlex
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from dynamo.config import builtin
from dynamo.membership.reconfiguration import candidates
from dynamo.messages.membership import ADMIN_RESPONSE, ANNOUNCE_NODE
from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import connect
from dynamo_client.cli import app, member_change
from dynamo_node import LocalCluster
from dynamo_node.config.loader import render

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

NODES = tuple(replace(node, zone=zone) for node, zone in zip(builtin(4).nodes, "abca", strict=True))
CONFIG = replace(builtin(4, id="ab" * 16), nodes=NODES, partitions=16)


async def run(cluster, *words):
    arguments = ["--seeds", cluster.seeds, "--json", *map(str, words)]
    result = await asyncio.to_thread(CliRunner().invoke, app, arguments, catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout)


async def test_a_file_needs_the_clusters_identity_and_consent_to_remove(tmp_path):
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster:
        commit = cluster, "member", "commit", "--config", file
        smaller = replace(cluster.config, nodes=cluster.config.nodes[:3])
        for other in {"id": "cd" * 16}, {"name": "clone"}, {"id": "local", "nodes": NODES[:3]}:
            file.write_text(render(replace(smaller, **other)))
            status, report = await run(*commit, "--remove", "n4")
            assert status == 2
            assert "another cluster" in report["message"]
        file.write_text(render(smaller))
        _, plan = await run(cluster, "member", "plan", "--config", file)
        assert (plan["change"], plan["copies"], plan["epoch"]) == ("leave n4", 8, 1)
        zones = {at["name"]: at["blocks_changes"] for at in plan["losses"] if at["kind"] == "zone"}
        assert zones == dict.fromkeys("abc", False)
        assert (await run(*commit))[1]["verdict"] == "refused"
        for _ in range(2):
            status, report = await run(*commit, "--remove", "n4", "--wait")
            assert (status, report["epoch"]) == (0, 3)
        assert (await run(cluster, "member", "plan", "--config", file))[1]["change"] == "no change"


async def test_doctors_command_restores_a_lost_zone():
    async def find_commands():
        _, report = await run(cluster, "doctor")
        return re.findall("`dynamo (member commit hosts n[^`]+)`", json.dumps(report))

    async with LocalCluster(config=CONFIG) as cluster:
        await run(cluster, "member", "commit", "hosts", "n4=/n4", "--wait")
        (command,) = await find_commands()
        await run(cluster, *shlex.split(command), "--wait")
        assert cluster.node("n1").core.topology.ring.members[3].zone == "a"
        assert await find_commands() == []


async def test_a_waiting_node_supplies_its_settings_and_is_awaited(monkeypatch):
    monkeypatch.setattr(candidates, "EXPIRY_MS", float("inf"))
    monkeypatch.setattr(member_change, "JOIN_PATIENCE_S", 0)
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        settings = "n5", "h", "b", 2.0, "127.0.0.1", reserve_port()
        await db.ask("n1", ANNOUNCE_NODE, ADMIN_RESPONSE, settings, True, 1)
        for options, weight in ((), 2), (("--weight", 1), 1):
            _, plan = await run(cluster, "member", "plan", "join", "n5", *options)
            assert plan["change"] == f"join n5 (host h, zone b, weight {weight})"
        status, report = await run(cluster, "transfers", "--wait")
        assert (status, report["joining"]) == (1, ["n5"])


@pytest.mark.parametrize("words", ["--wait", "--wait leave n4", "--config c.yml leave n4"])
def test_no_option_is_ignored(words):
    result = CliRunner().invoke(app, ["member", "commit", *words.split()])
    assert result.exit_code == 2
    assert "--config" in result.output
