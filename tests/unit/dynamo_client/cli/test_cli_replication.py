"""The commands with which an operator changes N and shrinks a cluster."""

import json
from dataclasses import replace

import pytest
from typer.testing import CliRunner, Result

from dynamo.config import builtin
from dynamo_client import sync
from dynamo_client.cli import app
from dynamo_node.local.threaded import ThreadedCluster

pytestmark = pytest.mark.slow


def test_a_strong_table_is_not_shown_as_sloppy() -> None:
    def dynamo(words: str) -> str:
        options = ["--seeds", cluster.seeds, "--timeout-ms", "20000"]
        return CliRunner().invoke(app, [*options, *words.split()]).stdout

    with ThreadedCluster(config=replace(builtin(1), partitions=16)) as cluster:
        header, *rows = map(str.split, dynamo("table list").splitlines())
        sloppy = {row[0]: row[header.index("sloppy")] for row in rows}
        assert (sloppy["cart"], sloppy["session"], sloppy["ledger"]) == ("True", "False", "False")
        assert ["sloppy", "False"] in map(str.split, dynamo("table describe ledger").splitlines())
        assert json.loads(dynamo("--json table list"))["tables"]["ledger"]["sloppy"] is True


def test_changing_n_and_planning_to_shrink() -> None:
    def dynamo(words: str) -> Result:
        options = ["--seeds", cluster.seeds, "--timeout-ms", "20000"]
        return CliRunner().invoke(app, [*options, *words.split()])

    config = replace(builtin(2), partitions=16, tables=builtin(1).tables[:1])
    with ThreadedCluster(config=config) as cluster:
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            db.transactions.create_table("orders")
        assert "transactional" in dynamo("table describe orders").stdout
        assert "table orders: N/R/W 2/2/2, transactional\n" in dynamo("status").stdout

        refused = dynamo("member plan leave n2")
        assert (refused.exit_code, "dynamo table alter" in refused.stderr) == (2, True)
        assert dynamo("table alter orders n=1 --wait").exit_code == 0
        for change in ("leave n2", "weight n2 0"):
            planned = dynamo(f"member plan {change}")
            assert (planned.exit_code, "drop to N=1" in planned.stderr) == (0, True)

        assert "R + W <= N" not in dynamo("table alter cart n=2 --wait").stderr
        assert "table cart: N/R/W 2/2/2" in dynamo("status").stdout
        assert "R + W <= N" in dynamo("table alter cart r=1 w=1 --wait").stderr
