"""`dynamo table alter --wait` ends when the old region's files lack the table, or says why not."""

import json
import re
import shutil
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from timing.polling import poll
from typer.testing import CliRunner

from dynamo.storage.offline import verify_store
from dynamo.storage.port import EngineOptions
from dynamo_client import Field, Index, sync
from dynamo_client.cli import app
from dynamo_node import ThreadedCluster
from dynamo_node.runtime import engines, storage_driver

pytestmark = pytest.mark.slow

BOTH = {"eu": 1, "us": 1}


def test_every_kind_of_table_is_erased_and_what_remains_is_named(
    patient_nodes: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engines, "EngineOptions", partial(EngineOptions, segment_bytes=1 << 20))
    monkeypatch.setattr(storage_driver, "DISK_CHECK_S", 0.1)

    def run(*words: str) -> Any:
        options = ["--seeds", cluster.seeds, "--timeout-ms", "20000", "--json", "table"]
        output = CliRunner().invoke(app, [*options, *words]).stdout
        return json.loads(re.sub(r"(?m)^\d{4}-.*", "", output))  # The nodes log there too.

    def is_in_us(table: str, folder: str = "") -> bool:
        files = [path for path in (tmp_path / "us1" / folder).rglob("*") if path.is_file()]
        return any(f"of {table}".encode() in path.read_bytes() for path in files)

    with (
        ThreadedCluster(1, tmp_path, regions="eu,us") as cluster,
        sync.connect(cluster.seeds, regions=["us", "eu"], timeout_ms=20_000) as db,
    ):
        db.create_table("people", regions=BOTH, r=1, w=1)
        index = Index("by-name", Field("name", "string"), Field("city", "string"))
        db.transactions.create_table("orders", indexes=[index], change_log=True, regions=BOTH)
        db.table("people").put("key of people", "value of people")
        order = {"name": "value of orders", "city": "index key of orders"}
        db.transactions.table("orders").put("key of orders", order)
        db.transactions.flush()

        cluster.stop("us1")
        recovered = shutil.copytree(tmp_path / "us1", tmp_path / "copy").rename(
            tmp_path / "us1" / "recovered-2"
        )
        cluster.start("us1")
        assert is_in_us("orders", "recovered-2")
        assert run("alter", "orders", "regions=eu:1", "--wait")["remains"] == []
        assert (is_in_us("orders"), is_in_us("people")) == (False, True)
        assert is_in_us("people", "recovered-2")
        assert not verify_store(str(recovered)).problems

        damaged = shutil.copytree(recovered, tmp_path / "us1" / "damaged-3")
        (tmp_path / "us1" / "recovered-1").mkdir()
        run("alter", "people", "regions=eu:1", "--wait")
        assert is_in_us("people", "damaged-3"), "it may have the only copy"
        poll(lambda: len(run("describe", "people")["remains"]) == 2)
        first, second = run("describe", "people")["remains"]
        assert ("damaged-3" in first, "recovered-1" in second) == (True, True)
        shutil.rmtree(damaged)
        assert not is_in_us("people")
        assert [*db.table("people").get("key of people").values] == ["value of people"]
        assert db.transactions.table("orders").get("key of orders") == order

        cluster.stop("us1")
        assert "us1 cannot be checked" in run("describe", "people")["remains"][0]
