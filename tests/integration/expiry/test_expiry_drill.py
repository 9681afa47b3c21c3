"""`dynamo-bench replay --expiry`, and that its checks notice a lost or a remaining item."""

import json
from functools import partial
from pathlib import Path

import pytest
from processes.cluster_process import free_port
from typer.testing import CliRunner

from dynamo_bench.chaos.lifecycle.stores import StoreChecker
from dynamo_bench.chaos.lifecycle.waiting import Violation, eventually, find_unsettled
from dynamo_bench.cli.commands import app
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.network.addresses import assign_addresses
from dynamo_bench.harness.nodes import NodeGroup
from dynamo_bench.harness.retail.dataset import SAMPLE, group_invoices, read_rows
from dynamo_bench.harness.stores import map_table_ids
from dynamo_bench.performance.retail.expiry.visits import (
    CARTS,
    SESSIONS,
    Visit,
    VisitClient,
    list_keys,
)
from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

DRILL = ["replay", str(SAMPLE), "--expiry"]
PATIENCE_S = 60


@pytest.mark.long
def test_the_drill_holds_on_a_slice() -> None:
    result = CliRunner().invoke(app, [*DRILL, "--lines", "8000", "--json"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    report = json.loads(result.stdout)
    assert (report["holds"], report["carts"], report["lines"]) == (True, 444, 8000)
    assert report["intact_reads"] + report["late_reads"] == 444 - 8, "all but the deleted"


@pytest.mark.parametrize("option", ["--regions", "--table=cart", "--in-place", "--verify-only"])
def test_options_without_an_effect_are_refused(option: str) -> None:
    assert CliRunner().invoke(app, [*DRILL, option]).exit_code == 2


def test_too_few_invoices_are_refused() -> None:
    assert isinstance(CliRunner().invoke(app, [*DRILL, "--lines=100"]).exception, CannotMeasure)


async def test_the_checks_fail_when_the_only_node_is_reverted(tmp_path: Path) -> None:
    invoices = iter(group_invoices(read_rows(SAMPLE, 200)))
    revived, lost = ([Visit(next(invoices), table, 3600) for table in SESSIONS] for _ in range(2))
    port, copies = free_port(1), dict.fromkeys((CARTS, *SESSIONS), 1)
    everything = "1 of crdt, 1 of lww, 4 of siblings, 1 of strong, 1 of transactional"
    async with (
        NodeGroup(tmp_path, assign_addresses(["n1"], port, port), {}, tables={}) as nodes,
        connect(*nodes.seeds, timeout_ms=20_000) as db,
    ):
        await eventually(partial(find_unsettled, db, nodes.names), PATIENCE_S)
        node, client = nodes.by_name["n1"], VisitClient(db, PATIENCE_S)
        await client.create_tables()
        stores = StoreChecker([node], map_table_ids(await db.tables(), copies), patience_s=0)
        for visit in revived:
            await client.write(visit)
        image = await node.take_image("image")
        for old, new in zip(revived, lost, strict=True):
            await client.delete(old)
            await client.write(new)
            await client.verify(new)
        await stores.wait_for_copies(list_keys(lost), copies)
        await stores.wait_until_deleted(list_keys(revived))
        with pytest.raises(Violation, match=everything):
            await stores.wait_until_collected(list_keys(revived))

        await node.revert(image, PATIENCE_S)
        with pytest.raises(Violation, match=everything):
            await stores.wait_for_copies(list_keys(lost), copies)
        with pytest.raises(Violation, match=everything):
            await stores.wait_until_deleted(list_keys(revived))
        for visit in lost:
            with pytest.raises(Violation, match="has not expired"):
                await client.verify(visit)
