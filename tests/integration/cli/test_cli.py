"""The `dynamo` command against a real cluster: exit statuses and JSON that scripts rely on."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import pytest_asyncio
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, Program, run

from dynamo.toolkit.staleness import histograms
from dynamo.toolkit.staleness.store import simulate_cluster
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.pbs.measured import observe_cluster
from dynamo_client import Unavailable, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

DONE, NOT_APPLIED, WRONG_USAGE, NOT_FOUND, UNKNOWN = range(5)
COUNTS = {"code", "needed", "got", "asked", "causes", "retry_after_ms"}


class Cli:
    """`dynamo` with the cluster's seeds."""

    def __init__(self, cluster: ClusterProcess) -> None:
        self.cluster = cluster

    async def __call__(self, *words: str) -> Program:
        """Run with text output. A `--timeout-ms` in `words` overrides the generous one."""
        options = ("--seeds", self.cluster.seeds, "--timeout-ms", "20000")
        return await run(*CLIENT_COMMAND, *options, *words, seconds=60)

    async def json(self, status: int, *words: str) -> Any:
        """Run with --json and parse stdout."""
        done = await self("--json", *words)
        assert done.status == status, done.all_output()
        assert not done.err
        return json.loads("\n".join(done.out))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cli(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cli]:
    data = tmp_path_factory.mktemp("cli") / "data"
    async with ClusterProcess(data, 3, "--no-restart", idle_timeout_ms=20_000) as cluster:
        yield Cli(cluster)


async def test_put_get_delete(cli: Cli) -> None:
    put = await cli("put", "cart", "alice", "a book")
    assert (put.status, put.out, put.err) == (DONE, ["applied"], [])
    await cli("put", "cart", "alice", "two books")  # reads first: it replaces
    get = await cli("get", "cart", "alice")
    assert (get.status, get.out) == (DONE, ["two books"])
    deleted = await cli("delete", "cart", "alice")
    assert (deleted.status, deleted.out) == (DONE, ["applied"])
    for command in (("get", "cart", "alice"), ("delete", "cart", "alice")):
        gone = await cli(*command)
        assert (gone.status, gone.out) == (NOT_FOUND, [])
        assert gone.err == ["'alice' is not in cart"]


async def test_json_shapes_of_one_item(cli: Cli, tmp_path: Path) -> None:
    place = {"table": "cart", "key": "bob", "sort_key": "s"}
    at = ("cart", "bob")
    report = await cli.json(DONE, "put", *at, '{"n": [1, null]}', "--json-value", "--sort-key", "s")
    assert report == {**place, "outcome": "applied", "context": report["context"]}
    seen = await cli.json(DONE, "get", *at, "--sort-key", "s", "--r", "3")
    assert seen == {
        **place,
        "found": True,
        "values": [{"n": [1, None]}],
        "context": seen["context"],
    }
    (tmp_path / "bytes").write_bytes(b"\xff\x00")
    await cli.json(
        DONE, "put", *at, "--raw-file", str(tmp_path / "bytes"), "--sort-key", "s", "--w", "3"
    )
    seen = await cli.json(DONE, "get", *at, "--sort-key", "s")
    assert seen["values"] == [{"base64": "/wA="}]
    gone = await cli.json(DONE, "delete", *at, "--sort-key", "s", "--context", seen["context"])
    assert gone == {**place, "outcome": "applied", "context": gone["context"]}
    missing = await cli.json(NOT_FOUND, "get", *at, "--sort-key", "s")
    assert missing == {**place, "found": False, "values": [], "context": missing["context"]}


async def test_siblings_are_printed_with_the_context_that_merges_them(cli: Cli) -> None:
    for value in ("one", "two"):
        assert (await cli("put", "cart", "carol", value, "--blind")).status == DONE
    get = await cli("get", "cart", "carol")
    assert get.status == DONE
    assert get.out[0] == "2 siblings:"
    assert {line.partition(": ")[2] for line in get.out[1:3]} == {"one", "two"}
    context = get.out[3].removeprefix("context: ")
    seen = await cli.json(DONE, "get", "cart", "carol")
    assert (sorted(seen["values"]), seen["context"]) == (["one", "two"], context)
    assert (await cli("put", "cart", "carol", "both", "--context", context)).status == DONE
    assert (await cli("get", "cart", "carol")).out == ["both"]


async def test_watch_prints_changes(cli: Cli) -> None:
    await cli("put", "session", "erin", "here")
    first = await cli("watch", "session", "--existing", "--limit", "1")
    assert (first.status, first.out) == (DONE, ["erin\t\there"])
    watching = asyncio.create_task(cli("--json", "watch", "session", "--limit", "1"))
    while not watching.done():
        await cli("put", "session", "erin", "there")
    (report,) = map(json.loads, (await watching).out)
    assert (report["key"], report["values"]) == ("erin", ["there"])
    await cli("delete", "session", "erin")
    gone = await cli("watch", "session", "--cursor", report["cursor"], "--limit", "1")
    assert gone.out == ["erin\t\t(deleted)"]
    assert (await cli("watch", "session", "--cursor", "AAAA")).status == WRONG_USAGE


@pytest.mark.long
async def test_usage_errors(cli: Cli) -> None:
    for words in (
        ("get", "no-such-table", "key"),
        ("get", "cart", "key", "--r", "4"),
        ("put", "cart", "key", "value", "--w", "0"),
        ("put", "cart", "key"),
        ("put", "cart", "key", "value", "--context", "nonsense"),
        ("put", "cart", "key", "value", "--blind", "--context", "AA"),
        ("put", "cart", "k" * 1025, "value"),
        ("outcome", "nonsense"),
        ("no-such-command",),
    ):
        done = await cli(*words)
        assert done.status == WRONG_USAGE, f"{words}: {done.all_output()}"
        assert done.out == []
        assert done.err, words
    report = await cli.json(WRONG_USAGE, "get", "no-such-table", "key")
    assert (set(report), report["error"]) == ({"error", "message"}, "unknown table")


async def test_status_and_ring(cli: Cli) -> None:
    await wait_until_all_serve(cli.cluster.seeds, 3)
    status = await cli.json(DONE, "status")
    assert {"cluster", "ring_epoch", "partitions", "tables", "nodes"} == set(status)
    assert {node["state"] for node in status["nodes"].values()} == {"serving"}
    assert status["tables"]["cart"]["conflict_rule"] == "siblings"
    ring = await cli.json(DONE, "ring")
    assert {"epoch", "partitions", "n_max", "members", "preference_lists"} == set(ring)
    assert [member["replica"] for member in ring["members"]] == [256] * 3
    assert all(sorted(owners) == ["n1", "n2", "n3"] for owners in ring["preference_lists"])
    for word in ("status", "ring"):
        people = await cli(word)
        assert people.status == DONE
        assert all(any(line.startswith(name) for line in people.out) for name in ("n1", "n3"))


async def test_cluster_reports_latencies_for_predictions(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(histograms, "SAMPLES_MIN", 1)
    store = None
    async with connect(cli.cluster.seeds) as database, asyncio.timeout(60):
        cart = database.table("cart")
        while store is None:
            # Wait until every node has measured every other one.
            with suppress(CannotMeasure, Unavailable):
                await asyncio.gather(*(cart.put(f"key {number}", "x") for number in range(100)))
                store = await observe_cluster(cli.cluster.seeds, 2, 0)
    assert {frozenset(owners) for owners in store.owners} == {
        frozenset(pair) for pair in combinations(range(3), 2)
    }
    committed = simulate_cluster(store, 1000, np.random.default_rng(1)).committed
    assert 0 < np.median(committed[0]) < np.median(committed[1]) < 10_000


async def test_unknown_applied_and_not_applied_outcomes(cli: Cli) -> None:
    """A write is unknown while two nodes are paused, and applied once they resume. After they are
    killed, a write is not applied.

    This must be the last test that needs the whole cluster.
    """
    cluster = cli.cluster
    blind = ("put", "cart", "dave", "value", "--blind")
    await cluster.freeze("n2", "n3")
    timed = ("--timeout-ms", "3000", *blind)
    report, people = await asyncio.gather(cli.json(UNKNOWN, *timed), cli(*timed))
    assert set(report) == {"error", "message", "outcome", "operation_id", *COUNTS}
    assert (report["outcome"], report["error"]) == ("unknown", "outcome unknown")
    assert (people.status, people.out) == (UNKNOWN, [])
    id = people.err[1].removeprefix("operation id: ")
    assert people.err[2] == f"ask later: dynamo outcome {id}"
    cluster.thaw("n2", "n3")
    await wait_until_all_serve(cluster.seeds, 3)
    for known in (id, report["operation_id"]):
        asked = await cli.json(DONE, "outcome", known)
        assert asked == {"operation_id": known, "outcome": "applied"}

    cluster.kill("n2", "n3")
    await cluster.until_exited("n2", "n3")
    refused = await cli.json(NOT_APPLIED, *blind)
    assert set(refused) == {"error", "message", "outcome", *COUNTS}
    assert (refused["outcome"], refused["code"]) == ("not applied", "quorum_not_reached")
    assert (refused["needed"], set(refused["causes"])) == (2, {"n2", "n3"})
    people = await cli(*blind)
    assert (people.status, people.out) == (NOT_APPLIED, [])
    assert people.err[0].startswith("not applied: ")
    assert (await cli("get", "cart", "dave")).status == NOT_APPLIED
    assert (await cli("get", "cart", "dave", "--r", "1")).status == DONE
    assert (await cli(*blind, "--w", "1")).status == DONE
    assert (await cli("outcome", id)).status in (DONE, UNKNOWN)
    seen = await cli.json(DONE, "status")
    assert {node["state"] for node in seen["nodes"].values()} == {"serving", "unreachable"}


async def test_unreachable_cluster() -> None:
    done = await run(*CLIENT_COMMAND, "--seeds", "127.0.0.1:1", "get", "cart", "key")
    assert (done.status, done.out) == (NOT_APPLIED, [])
    assert "Start one with `make run`" in done.err[0]
