"""`dynamo member plan|commit --config`, and doctor's comparison of the ring with the nodes."""

import asyncio
import json
import re
import shlex
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from dynamo.config import builtin
from dynamo.errors import InvalidRequest
from dynamo.kernel import node_core
from dynamo.membership.reconfiguration import candidates
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.messages.admin.commands import LeaveNode
from dynamo.messages.membership import ADMIN_RESPONSE, ANNOUNCE_NODE
from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import connect
from dynamo_client.cli import app, member_change
from dynamo_client.cli.member_change import COMPLETE
from dynamo_client.cli.member_file import commit_file, plan_file
from dynamo_client.cli.member_plan import show_plan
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


async def test_only_a_present_or_former_member_can_be_removed(tmp_path):
    file, cluster = tmp_path / "cluster.yml", LocalCluster(path=tmp_path / "data", config=CONFIG)
    async with cluster, connect(cluster.seeds) as db:
        file.write_text(render(cluster.config))
        for verb in "plan", "commit":
            status, report = await run(cluster, "member", verb, "--config", file, "--remove", "n5")
            assert (status, "second cluster" in report["message"]) == (2, True)
        # It never runs, so no member has been linked to it.
        await db.change_members("join", "n5", "h", "a", 1.0, "127.0.0.1", reserve_port())
        assert (await commit_file(db, file, ["n5"], None, True)).lines[-1] == COMPLETE
        await db.create_table("later")
        for node in CONFIG.nodes:
            await cluster.stop(node.name)
            await cluster.start(node.name)
        assert (await commit_file(db, file, ["n5"], None, True)).json["complete"]
        with pytest.raises(InvalidRequest, match="former member n6;"):
            await commit_file(db, file, ["n5", "n6"], None, True)


async def test_a_removal_under_an_earlier_release_can_be_repeated(tmp_path, monkeypatch):
    monkeypatch.setattr(node_core, "record_departures", lambda *_: None)
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        file.write_text(render(replace(cluster.config, nodes=cluster.config.nodes[:3])))
        for _ in range(2):
            assert (await commit_file(db, file, ["n4"], None, True)).status == 0


async def test_other_edits_are_listed_with_the_commands_that_apply_them(tmp_path):
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster:
        commit = cluster, "member", "commit", "--config", file, "--wait"
        cart, session, catalog, *others = (config := cluster.config).tables
        tables = replace(cart, n=4, w=3), replace(session, ttl="1h"), catalog, *others
        new = replace(others[-1], name="reviews", id=20)
        file.write_text(render(replace(config, tables=(*tables, new))))
        status, report = await run(*commit)
        assert (status, report["verdict"], len(report["unapplied"])) == (1, "won", 3)
        for command in re.findall("`dynamo ([^`]+)`", str(report["unapplied"])):
            assert (await run(cluster, *shlex.split(command)))[0] == 0
        _, plan = await run(cluster, "member", "plan", "--config", file)
        assert plan["unapplied"] == plan["outdated"] == plan["unchecked"] == []

        # The file with which the nodes started has no edit, even if it differs from the cluster.
        file.write_text(render(replace(config, tables=(cart, session, *others))))
        status, report = await run(*commit)
        paths = [re.match(r"tables\.(\w+)", line)[1] for line in report["outdated"]]
        assert (status, paths) == (0, ["cart", "session", "catalog"])

        nodes = replace(config.nodes[0], durability="interval"), *config.nodes[1:]
        timing = replace(config.timing, request_timeout_ms=4321)
        file.write_text(render(replace(config, tables=tables, nodes=nodes, timing=timing)))
        await cluster.stop("n4")
        status, report = await run(*commit[:-1])
        assert (status, report["unchecked"]) == (1, ["n4"])
        (line,) = report["unapplied"]
        assert re.match(r"nodes.n1.durability, timing.request_timeout_ms: .* n1, n2, n3,", line)


@pytest.mark.parametrize("slip", ["timming: lan", "tables: {cart: {w: 9}}", "limits: {x: 1}"])
async def test_a_file_that_a_node_refuses_is_refused(tmp_path, slip):
    file = tmp_path / "cluster.yml"
    file.write_text(f"cluster: {{name: a, id: local}}\nnodes: {{n1: {{port: 7400}}}}\n{slip}")
    with pytest.raises(InvalidRequest, match=r"cluster\.yml:3"):
        await commit_file(None, file, (), None, False)


async def test_a_commit_that_another_change_overtakes_starts_again(tmp_path, monkeypatch):
    async def overtake_and_commit(
        db, action, fields, epoch, wait, commit=member_change.commit, **options
    ):
        if db.ring().epoch == 1:
            await commit(db, "weight", ("n1", 2.0), None, True)
            epoch = 1
        return await commit(db, action, fields, epoch, wait, **options)

    monkeypatch.setattr(member_change, "commit", overtake_and_commit)
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        file.write_text(render(replace(cluster.config, nodes=cluster.config.nodes[:3])))
        assert (await commit_file(db, file, ["n4"], None, True)).status == 0
        assert [member.weight for member in db.ring().members] == [1, 1, 1]


async def test_an_outdated_file_undoes_nothing_silently(tmp_path, capsys):
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        *kept, n4 = cluster.config.nodes
        file.write_text(render(cluster.config))
        assert (await member_change.commit(db, "weight", ("n4", 0.0), None, True)).status == 0
        with pytest.raises(InvalidRequest, match="n4 is drained"):
            await commit_file(db, file, (), None, False)
        n5 = replace(builtin(5).nodes[4], port=reserve_port())
        file.write_text(render(replace(cluster.config, nodes=(*kept, n5))))
        assert "n5 has not asked" in (await plan_file(db, file, ())).json["blockers"][0]
        await commit_file(db, file, ["n4"], None, False)
        (warning,) = re.findall(".*(?:has not asked|stays at).*", capsys.readouterr().err)
        assert "n5 has not asked" in warning
        moved = replace(n4, port=reserve_port())
        file.write_text(render(replace(cluster.config, nodes=(*kept, moved))))
        with pytest.raises(InvalidRequest, match="n4 is leaving"):
            await commit_file(db, file, ["n5"], None, False)
        assert f"n4 stays at {n4.seed}" in capsys.readouterr().err


async def test_removing_w_unreachable_nodes_names_the_tables_at_risk(capsys):
    config = replace(builtin(5), partitions=16)
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        await db.create_table("strict", sloppy=False)
        await db.create_table("triple", w=3)
        for name in "n4", "n5":
            await cluster.stop(name)
        await member_change.commit(db, "leave", ["n4"], None, False)
        assert "cart" not in capsys.readouterr().err
        plan = await show_plan(db, LeaveNode("n5"))
        (warning,) = [note for note in plan.notes if "every copy" in note]
        assert re.findall("cart|strict|triple", warning) == ["cart"]
        assert "member force n4 n5" in plan.json["blockers"][0]
        await member_change.commit(db, "leave", ["n5"], None, False, accepts_loss=True)
        assert warning in capsys.readouterr().err


async def test_a_wait_fails_after_a_cancel(monkeypatch):
    async def cancel_and_wait(db, wait=member_change.wait_for_completion):
        assert (await db.change_members("cancel")).verdict == "won"
        return await wait(db)

    monkeypatch.setattr(member_change, "wait_for_completion", cancel_and_wait)
    monkeypatch.setattr(RingChange, "may_finish", lambda *_: False)
    n5 = "n5", "h", "a", 1.0, "127.0.0.1", reserve_port()
    commands = {"leave": ["n4"], "weight": ["n4", 0.0], "join": n5, "replace": ["n4", *n5]}
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        for action, fields in commands.items():
            result = await member_change.commit(db, action, fields, None, True)
            assert (result.status, "cancelled" in result.notes[0]) == (1, True)


async def test_doctor_prescribes_a_zone_only_if_it_is_newer_than_the_last_commit():
    async def find_commands():
        _, report = await run(cluster, "doctor")
        return re.findall("`dynamo (member commit (?:hosts|weight) n[^`]+)`", json.dumps(report))

    def start_with(zone):
        settings = candidates.describe_node(replace(NODES[3], zone=zone))
        cluster.node("n4").core.own_settings.configure(settings)

    async with LocalCluster(config=CONFIG) as cluster:
        await run(cluster, "member", "commit", "hosts", "n4=b/n4", "--wait")
        await run(cluster, "member", "commit", "weight", "n4", 2, "--wait")
        assert await find_commands() == []
        start_with("c")
        assert await find_commands() == ["member commit hosts n4=c/n4"]
        start_with("a")
        (command,) = await find_commands()
        await run(cluster, *shlex.split(command), "--wait")
        assert cluster.node("n1").core.topology.ring.members[3].zone == "a"
        assert await find_commands() == []


async def test_a_file_keeps_a_leaver_only_if_the_others_are_too_few(tmp_path, monkeypatch):
    monkeypatch.setattr(RingChange, "may_finish", lambda *_: False)
    file = tmp_path / "cluster.yml"
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        n1, n2, _, n4 = cluster.config.nodes
        await member_change.commit(db, "leave", ["n4"], None, False)
        file.write_text(render(cluster.config))
        with pytest.raises(InvalidRequest, match="n4 is leaving") as refusal:
            await commit_file(db, file, (), None, False)
        status, _ = await run(cluster, *str(refusal.value).split("`")[1].split()[1:])
        assert (status, cluster.node("n1").core.topology.rings.both[-1].holders) == (0, 4)
        await db.tables()
        await member_change.commit(db, "leave", ["n4"], None, False)
        await cluster.stop("n3")
        file.write_text(render(replace(cluster.config, nodes=(n1, n2, n4))))
        assert (await commit_file(db, file, ["n3"], None, False)).status == 0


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
