"""Smoke tests of the commands against real clusters; no assertions on speed."""

import asyncio
import json
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from timing.polling import pause

from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.result import BenchResult
from dynamo_bench.harness.retail.dataset import SAMPLE
from dynamo_client import RAW, connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.integration]

LINES = 300
PROGRAM = str(Path(sys.executable).with_name("dynamo-bench"))


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with Cluster(tmp_path) as started:
        yield started


async def bench(*arguments: str) -> tuple[int | None, Any, str]:
    """(exit status, the JSON, standard error) of `dynamo-bench ARGUMENTS --json`."""
    process = await asyncio.create_subprocess_exec(
        PROGRAM,
        *arguments,
        "--json",
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    out, err = await process.communicate()
    return process.returncode, json.loads(out or b"null"), err.decode()


@pytest.mark.long
async def test_strong_compares_the_cpu_time_of_table_kinds(tmp_path: Path) -> None:
    options = ("--cpu", "--rounds", "1", "--seconds", "1", "--dir", str(tmp_path))
    status, document, errors = await bench("strong", *options)
    assert status == 0, errors
    ratios = {(each["operation"], each["kind"]): each["ratio"] for each in document["costs"]}
    assert len(ratios) == 12
    assert ratios["get", "lww"] == 1
    assert min(ratios.values()) > 0


@pytest.mark.long
async def test_strong_measures_contending_processes(tmp_path: Path) -> None:
    options = ("--contenders", "3", "--rounds", "1", "--seconds", "0.3", "--dir", str(tmp_path))
    status, document, errors = await bench("strong", *options)
    assert status == 0, errors
    rates = {each["case"]: each["contended_per_s"] for each in document["cases"]}
    assert rates.keys() >= {"strong update", "lock", "transact"}
    assert min(rates.values()) > 0


@pytest.mark.long
async def test_peers_measures_a_strong_table(tmp_path: Path) -> None:
    options = ("--workloads", "put,get", "--rounds", "1", "--seconds", "0.2", "--keys", "200")
    status, document, errors = await bench(
        "peers", "--only", "strong", *options, "--dir", str(tmp_path)
    )
    assert (status, document["absent"]) == (0, {}), errors
    assert [each["reads"] for each in document["settings"].values()] == [
        "a majority (linearizable)"
    ]


@pytest.mark.long
async def test_sync_measures_workers_on_a_shared_store(tmp_path: Path) -> None:
    options = ("--rounds", "1", "--seconds", "0.1", "--dir", str(tmp_path))
    status, document, errors = await bench("sync", "--embedded", "--web-workers", "2", *options)
    assert status == 0, errors
    figures = document["results"]["this code"]
    assert 0 < 2 * figures["pages/s, slowest worker"] <= figures["pages/s"]


@pytest.mark.long
async def test_sync_compares_embedded_stores(tmp_path: Path) -> None:
    options = ("--embedded", "--rounds", "1", "--seconds", "0.1", "--dir", str(tmp_path))
    status, document, errors = await bench("sync", *options)
    assert status == 0, errors
    assert {*document["results"], *document["absent"]} >= {"dynamo-kv", "sqlite3", "diskcache"}
    assert all(figure > 0 for each in document["results"].values() for figure in each.values())
    assert document["results"]["dynamo-kv"]["empty_mb"] < 10
    assert document["against_sqlite3"].keys() == {"gets_per_s", "busy_gets_per_s"}
    assert os.listdir(tmp_path) == []


@pytest.mark.long
async def test_a_django_site_fails_no_page_while_a_node_is_killed(tmp_path: Path) -> None:
    options = ("--web-workers", "4", "--django", "--rounds", "1", "--seconds", "1")
    status, document, errors = await bench("sync", *options, "--dir", str(tmp_path))
    assert status == 0, errors
    assert document["cases"].keys() >= {"dynamo-kv", "dynamo-kv, a node killed"}
    for case in document["cases"].values():
        assert case["pages"] > case["failed"] == 0
    assert (document["ratio"] is None) == bool(document["absent"])
    assert os.listdir(tmp_path) == []


@pytest.mark.long
async def test_sync_measures_web_workers(tmp_path: Path) -> None:
    options = ("--web-workers", "2", "--secure", "--rounds", "1", "--seconds", "0.1")
    status, document, errors = await bench("sync", *options, "--dir", str(tmp_path))
    assert status == 0, errors
    assert document["cases"].keys() >= {"get lww", "get lww, R=1", "get strong", "put lww"}
    assert document["cases"].keys() >= {"get lww, cached", "a free lock", "Django incr of one key"}
    for case in document["cases"].values():
        assert min(case["ops_per_s"], case["client_cpu_us"]) > 0
        assert (case["ratio"] is None) == bool(document["absent"])
    assert os.listdir(tmp_path) == []


async def test_run_prints_and_saves_json(cluster: Cluster, tmp_path: Path) -> None:
    always = ["--seeds", cluster.seeds, "--duration", "0.2", "--warm-up", "0", "--keys", "100"]
    trace, saved = tmp_path / "trace.csv", tmp_path / "cell.json"
    trace.write_text("at_s,operation,key,bytes\n0,read,k,9\n0,update,k,9\n0,insert,new,9\n")
    for options, kinds in (
        (["--concurrency", "8", "--reads", "server"], {"read", "update"}),
        (["--workload", "ycsb-e", "--rate", "300", "--processes", "2"], {"scan", "insert"}),
        (["--workload", "replay", "--file", str(trace)], {"read", "update", "insert"}),
    ):
        status, measured, err = await bench("run", *always, *options, "--save", str(saved))
        assert status == 0, err
        assert measured["speed_up"] == (1 if "replay" in options else None)
        assert measured["ops_per_s"] > 0
        assert measured["errors"] == {}
        assert {"p50_ms", "p99_ms", "p999_ms"} <= set(measured)
        assert set(measured["kinds"]) == kinds
        assert BenchResult.from_json(json.loads(saved.read_text())).as_json() == measured


@pytest.mark.long
async def test_replay_is_exact_and_leaves_the_real_table_empty(cluster: Cluster) -> None:
    arguments = ["replay", str(SAMPLE), "--seeds", cluster.seeds, "--lines", str(LINES)]
    status, replayed, err = await bench(*arguments)
    assert status == 0, err
    assert (replayed["lines"], replayed["missing"], replayed["twice"]) == (LINES, 0, 0)
    assert replayed["lines_per_s"] > 0
    assert (await bench(*arguments, "--verify-only"))[1]["exact"]
    async with connect(cluster.seeds) as db:
        assert [entry async for entry in db.table("cart").scan()] == []
    assert [(await bench(*arguments, "--in-place"))[0] for _ in range(2)] == [0, 1]


async def test_verify_only_reports_missing_lines(cluster: Cluster) -> None:
    arguments = ["replay", str(SAMPLE), "--seeds", cluster.seeds, "--lines", str(LINES)]
    status, compared, _ = await bench(*arguments, "--verify-only")
    assert (status, compared["missing"]) == (1, LINES)


@pytest.mark.long
async def test_compare_measures_both_sides_and_leaves_nothing_behind(tmp_path: Path) -> None:
    options = ["--rounds", "1", "--seconds", "0.1", "--settle", "0", "--keys", "300"]
    status, compared, err = await bench("compare", *options, "--dir", str(tmp_path))
    assert status == 0, err
    assert len(compared["rows"]) == 8
    assert all(row["ratio"] > 0 for row in compared["rows"])
    assert compared["errors"] == {}
    assert "durable puts, 64 in flight" in err
    assert os.listdir(tmp_path) == []


async def test_real_items_survive_every_way_a_run_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trace = tmp_path / "trace.csv"
    trace.write_text("at_s,operation,key,bytes\n0,read,alice,40\n1,update,alice,40\n")
    replay = ("run", "--workload", "replay", "--file", str(trace))
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=30_000) as db:
        monkeypatch.setenv("DYNAMO_SEEDS", cluster.seeds)
        await db.table("cart").put("alice", ["tea"])
        before = (await db.tables()).keys()
        for number, left in ((signal.SIGINT, 0), (signal.SIGTERM, 0), (signal.SIGKILL, 1)):
            options = ("--keys", "1", "--rate", "5", "--duration", "120")
            process = await asyncio.create_subprocess_exec(
                PROGRAM,
                "run",
                *options,
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            )
            async with asyncio.timeout(100):
                while (await db.tables()).keys() == before:
                    await pause()
                process.send_signal(number)
                assert await process.wait() != 0
            assert len((await db.tables()).keys() - before) == left
        status, measured, err = await bench(*replay)
        assert (status, measured["table"], measured["operations"]) == (0, "cart", 2), err
        status, replayed, err = await bench("replay", str(SAMPLE), "--lines", "5")
        assert (status, replayed["lines"], "--in-place" in err) == (0, 5, True)
        assert (await db.tables()).keys() == before
        assert [entry.values async for entry in db.table("cart").scan()] == [[["tea"]]]
        assert (await bench(*replay, "--in-place"))[0] == 0
        assert len((await db.table("cart", RAW).get("alice")).value) == 40


@pytest.mark.long
async def test_a_user_who_may_not_create_tables_can_use_an_empty_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trace = tmp_path / "trace.csv"
    trace.write_text("at_s,operation,key,bytes\n0,update,alice,40\n" + "9999,read,alice,40\n" * 50)
    run = ("run", "--workload", "replay", "--file", str(trace), "--rate", "10", "--duration", "1")
    replay = ("replay", str(SAMPLE), "--lines", "5")
    async with (
        LocalCluster(1, secure=True) as cluster,
        connect(cluster.seeds, tls=cluster.tls, timeout_ms=30_000) as db,
    ):
        await db.security.create_role("tester")
        await db.security.grant("tester", "write", "cart")
        await db.security.create_user("ann", roles=["tester"])
        tls = cluster.client_tls("ann")
        for name, value in (("SEEDS", cluster.seeds), ("TLS_CA", tls.ca), ("TLS_CERT", tls.cert)):
            monkeypatch.setenv(f"DYNAMO_{name}", str(value))
        status, measured, err = await bench(*run, "--warm-up", "0")
        assert status == 0, err
        assert (measured["rate"], measured["operations"]) == (10, 10)
        assert [entry async for entry in db.table("cart").scan()] == []
        assert (await bench(*replay))[0] == 0
        await db.table("cart").put("alice", ["tea"])
        for arguments in (run, replay):
            status, _, err = await bench(*arguments)
            assert (status, "--in-place" in err) == (1, True), err
        assert (await db.table("cart").get("alice")).values == [["tea"]]
