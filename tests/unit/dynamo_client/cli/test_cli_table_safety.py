"""The `dynamo` command keeps off internal tables, and names what outlasts a dropped one."""

import pytest
from fakes.cluster_thread import cluster_thread
from typer.testing import CliRunner

from dynamo_client import sync
from dynamo_client.cli import app

pytestmark = pytest.mark.slow


def test_internal_tables_are_refused_and_a_limit_on_a_reused_name_is_shown() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:

        def dynamo(line: str) -> tuple[int, str]:
            words = ["--seeds", cluster.seeds, *line.split()]
            done = CliRunner().invoke(app, words, input='{"key": "k", "value": 2}')
            return done.exit_code, done.stderr

        db.transactions.create_table("orders")
        db.transactions.table("orders").put("k", 1)
        for line in (
            "put tx.orders k 2",
            "delete tx-catalog orders/",
            "batch-put tx.orders",
            "batch-delete tx.orders k",
            "import tx.orders -",
            "table alter tx.orders ttl=1h",
            "table drop tx-catalog --yes",
        ):
            status, problem = dynamo(line)
            assert (status, "internal table" in problem) == (2, True), line
        assert db.transactions.table("orders").get("k") == 1
        db.security.limit_table("cart", 500)
        for line in ("table drop cart --yes", "table create cart"):
            status, notes = dynamo(line)
            assert (status, "a limit of 500" in notes) == (0, True), line
