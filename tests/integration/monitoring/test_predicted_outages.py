"""What `doctor`, the console, `tune` and `ping` say about each PR is what clients then see."""

import re
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import uuid4

import pytest
from drivers.doctor_checks import Doctor
from drivers.served_console import Page, serve_console
from timing.polling import eventually

from dynamo.config import TableConfig, builtin
from dynamo.model.types import TableId
from dynamo.toolkit.health.losses import Impact
from dynamo_bench.performance.paper.availability import Outcome, change_carts, fill_partitions
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.pbs.measured import fetch_delays
from dynamo_bench.tuning.requirements import FaultTolerance
from dynamo_client import Database, Unavailable, connect
from dynamo_client.cli.commands import doctor
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

Q = 16
TABLES = [TableConfig(f"pr{pr}", TableId(pr + 1), pr=pr) for pr in (0, 1, 2)]
CONFIG = replace(builtin(5), partitions=Q, tables=tuple(TABLES))
TIMEOUT_MS = 20_000


def expect_outcome(impact: Impact) -> Outcome:
    read = Q - impact.unreadable
    return Outcome(read, impact.partial, read - impact.ownerless, read)


def find_impact(report: dict[str, Any], node: str, table: str) -> Impact:
    (loss,) = [at for at in report["losses"] if (at["kind"], at["name"]) == ("node", node)]
    impacts = [each for each in loss["impacts"] if table in each["tables"]]
    return Impact(*(each[name] for each in impacts for name in Impact._fields))


def list_outages(report: dict[str, Any]) -> set[tuple[str, ...]]:
    """Return each finding's table, severity, first two words and number of partitions."""
    return {
        (table, each["severity"], *re.match(r"(\w+ \w+) .* (\d+) of", each["problem"]).groups())
        for each in report["findings"]
        for table in each["tables"]
    }


def expect_outages(table: str, impact: Impact) -> set[tuple[str, ...]]:
    counts = {
        ("critical", "No quorum"): impact.unreadable,
        ("critical", "No owner"): impact.ownerless,
        ("warning", "Fewer than"): impact.partial,
    }
    return {(table, *finding, str(count)) for finding, count in counts.items() if count}


def has_effects(page: Page, impacts: dict[str, Impact]) -> bool:
    text = page.text("losses")
    is_missing = "items read as missing pr0 in" in text
    return "partial reads pr0, pr1 in" in text and is_missing == bool(impacts["pr0"].ownerless)


async def can_read(db: Database, keys: list[str]) -> bool:
    """A node that has just started gives no partial read, because its peers may yet connect."""
    return not any(isinstance(each, Exception) for each in await db.table("pr0").batch_get(keys))


async def can_write(db: Database, keys: list[str]) -> bool:
    """For a second after its start, a fallback node cannot rule out that a write was fenced."""
    try:
        for key in keys:
            await db.table("pr0").put(key, [], sort_key=uuid4().hex)
    except Unavailable:
        return False
    return True


async def test_each_further_loss_has_the_predicted_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "SETTLE_S", 0)
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(LocalCluster(config=CONFIG))
        db = await stack.enter_async_context(connect(cluster.seeds))
        first, *victims = db.ring().owners[0][:3]
        survivor = next(name for name in cluster.names if name not in (first, *victims))
        console = await stack.enter_async_context(serve_console(cluster, survivor))
        carts = {
            (table.name, victim): await fill_partitions(db, table.name, victim)
            for table in TABLES
            for victim in victims
        }
        analysis = SurvivalAnalysis(await fetch_delays(db))
        await cluster.stop(first)
        outcomes = {}
        for down, victim in enumerate(victims, 2):
            report = await Doctor(cluster.seeds).until(lambda report: True)
            impacts = {table.name: find_impact(report, victim, table.name) for table in TABLES}
            await console.get("/console/failures", partial(has_effects, impacts=impacts))
            await cluster.stop(victim)

            expected = {at for pair in impacts.items() for at in expect_outages(*pair)}
            await Doctor(cluster.seeds).until(lambda now, at=expected: list_outages(now) == at)
            await eventually(partial(can_read, db, carts["pr0", victim]))
            await eventually(partial(can_write, db, carts["pr0", victim]))
            for table in TABLES:
                outcome = await change_carts(db, table.name, carts[table.name, victim], TIMEOUT_MS)
                assert outcome == expect_outcome(impacts[table.name])
                if outcome.changed == Q:
                    assert await db.ping(table.name)
                else:
                    with pytest.raises(Unavailable):
                        await db.ping(table.name, timeout_ms=300)
                problems = analysis.find_problems(table, FaultTolerance(down, "node"))
                is_stopped = any(" without " in each for each in problems)
                assert is_stopped == (outcome.found < Q)
                outcomes[down, table.name] = outcome

    assert outcomes[2, "pr2"].read < outcomes[2, "pr1"].found == Q
    assert outcomes[3, "pr1"].read == outcomes[3, "pr0"].found < outcomes[3, "pr0"].changed == Q
