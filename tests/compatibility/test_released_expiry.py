"""A release's tombstones and expired values leave every store, although nothing reads them."""

import asyncio
import json
import threading
import time
from collections import Counter
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest
from deployment import PORTS, TIMEOUT_S, Deployment, extract
from embedded_sample import DIRECTORY
from expiry_sample import DYNAMODB, HOUR_S, RULES, SURVIVORS, TRANSACTIONAL, list_keys
from processes.cluster_process import free_port
from sample_edits import shorten_gc

from dynamo.due.index import EXPIRING_RECORD, EXPIRING_REGISTER
from dynamo.storage import EngineOptions, open_engine
from dynamo_bench.harness.images import take_image
from dynamo_bench.harness.stores import Contents, map_table_ids, read_contents
from dynamo_client import sync
from dynamo_node import Embedded

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.recorded("embedded.tar.xz")]

ASLEEP = {"SLEPT_S": str(2 * HOUR_S)}


@pytest.mark.parametrize("finalizes", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_cluster_removes_them(release: Path, tmp_path: Path, finalizes: bool) -> None:
    for directory in (tmp_path, recorded := tmp_path / "recorded"):
        directory.mkdir(exist_ok=True)
        extract(release / "data", directory, "data")
    with Deployment(tmp_path, 4, find_later_s(release / "state.json"), free_port(PORTS)) as nodes:
        shorten_gc(tmp_path / "cluster.yml")
        nodes.environment |= ASLEEP
        nodes.start_nodes()
        with nodes.connect() as db:
            tables = map_table_ids(db.tables(), [*RULES, TRANSACTIONAL, DYNAMODB])
        if finalizes:
            nodes.run("-m", "dynamo_client.cli", f"--seeds={nodes.seeds}", "upgrade", "finalize")
        assert_garbage([recorded / "data" / name for name in nodes.nodes], tables)
        stores = {name: tmp_path / "data" / name for name in nodes.nodes}
        wait_for_survivors(nodes, stores, tables, copies=3)


def test_an_embedded_store_removes_them(release: Path, tmp_path: Path) -> None:
    for directory in (tmp_path, copy := tmp_path / "copy"):
        directory.mkdir(exist_ok=True)
        extract(release / "embedded", directory)
    with sync.connect(Embedded(copy / DIRECTORY), timeout_ms=20_000) as db:
        tables = map_table_ids(db.tables(), [*RULES, TRANSACTIONAL])
    assert_garbage([store := tmp_path / DIRECTORY / "n1"], tables)
    shorten_gc(tmp_path / DIRECTORY / "cluster.yml")
    with Deployment(tmp_path, 1, find_later_s(release / "embedded-state.json"), 0) as program:
        program.environment |= ASLEEP
        program.start_embedded("idle")
        wait_for_survivors(program, {"embedded": store}, tables, copies=1)


@pytest.mark.recorded("shared.tar.xz")
def test_a_saved_due_index_is_used_without_a_scan(release: Path, tmp_path: Path) -> None:
    extract(release / "embedded", tmp_path)
    engine, _ = open_engine(str(tmp_path / DIRECTORY / "n1"), EngineOptions())
    with closing(engine):
        index = engine.due_index
        assert index.scan_cursor is None
        assert index.queues[EXPIRING_REGISTER]
        assert any(queue.page_numbers for queue in index.queues[EXPIRING_RECORD].values())


def find_later_s(state: Path) -> int:
    return json.loads(state.read_text())["stopped_s"] + 2 * HOUR_S


def assert_garbage(stores: list[Path], tables: dict[int, str]) -> None:
    rows = {row for store in stores for row in read_contents(store, tables).rows}
    assert rows == {*product(tables.values(), list_keys("deleted", "hour", *SURVIVORS))}


def wait_for_survivors(
    deployment: Deployment, stores: dict[str, Path], tables: dict[int, str], copies: int
) -> None:
    """Wait until the stores have every copy of the live items, and no other row."""

    def read(process: str) -> Contents:
        image = deployment.directory / "image"
        asyncio.run(take_image([deployment.find_pid(process)], stores[process], image))
        return read_contents(image, tables)

    expected = dict.fromkeys(product(tables.values(), list_keys(*SURVIVORS)), copies)
    deadline_s, rows, values = time.monotonic() + TIMEOUT_S, Counter(), Counter()
    while rows != expected and time.monotonic() < deadline_s:
        threading.Event().wait(3)  # Each image freezes its process.
        found = [*map(read, stores)]
        rows = Counter(key for each in found for key in each.rows)
        values = Counter(key for each in found for key in each.values)
    assert dict(rows) == expected
    assert dict(values) == expected
