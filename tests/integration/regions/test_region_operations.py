"""The `dynamo region` commands on real processes, as the operator's guide gives them."""

import signal
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from processes.cluster_process import SMALL_NODE, Program, free_port, until

from dynamo.config import builtin
from dynamo_client import connect
from dynamo_node.config.renderer import render

pytestmark = [pytest.mark.integration, pytest.mark.long]

STEP_S = 90


class Sites:
    """A cluster without regions in eu.yml, and the nodes of a second region in us.yml."""

    def __init__(self, root: Path) -> None:
        self.root, self.programs = root, dict[str, Program]()
        eu = replace(builtin(2, str(root), free_port(4), "ab" * 16), partitions=16)
        port = eu.nodes[0].port + 2
        us = builtin(2, str(root), port, "ab" * 16, regions=["us"])
        self.seeds = {"eu": eu.nodes[0].seed, "us": us.nodes[0].seed}
        (root / "eu.yml").write_text(render(eu))
        (root / "us.yml").write_text(render(replace(us, partitions=16)))

    async def start(self, site: str, *names: str, join: str = "") -> None:
        command = (*SMALL_NODE, "run", "--auto", "--config", str(self.root / f"{site}.yml"))
        seed = ("--join", self.seeds[join]) if join else ()
        self.programs |= {name: Program(*command, "--name", name, *seed) for name in names}
        await self.until_logged('"serving"', *names)

    async def until_logged(self, text: str, *names: str) -> None:
        programs = [self.programs[name] for name in names]
        await until(lambda: all(text in each.all_output() for each in programs), text, STEP_S)

    async def stop(self, *names: str) -> None:
        for name in names:
            self.programs[name].signal(signal.SIGTERM)
        for name in names:
            program = self.programs.pop(name)
            await program.ended()
            print(name, *program.err[-5:], sep="\n")

    async def dynamo(self, site: str, line: str, status: int = 0) -> str:
        command = (sys.executable, "-P", "-m", "dynamo_client.cli", "--seeds", self.seeds[site])
        program = Program(*command, "--timeout-ms", "5000", *line.split(), cwd=self.root)
        assert await program.ended(STEP_S) == status, program.all_output()
        print(f"$ dynamo {line}", program.all_output(), sep="\n")
        return program.all_output()


@pytest.fixture
async def sites(tmp_path: Path) -> AsyncIterator[Sites]:
    sites = Sites(tmp_path)
    yield sites
    await sites.stop(*sites.programs)


async def test_convert_add_move_evict_and_add_again(sites: Sites) -> None:
    await sites.start("eu", "n1", "n2")
    async with connect(sites.seeds["eu"], timeout_ms=10_000) as db:
        await db.table("cart").put("k", "tea")
        await db.table("session").put("k", "ann")
        await db.strong("ledger").put("k", 7)
    await sites.dynamo("eu", "region init eu")
    await sites.start("us", "us1", "us2", join="eu")
    await sites.dynamo("eu", "region add us --config us.yml")
    assert "step 1 of 2" in await sites.dynamo("eu", "table alter session regions=us:2 --wait")
    for table in "cart", "ledger":
        await sites.dynamo("eu", f"table alter {table} regions=eu:2,us:2 --wait")
    assert "eu:2,us:2" in await sites.dynamo("us", "table list")
    assert "still reachable" in await sites.dynamo("us", "region evict eu --force", status=2)

    await sites.stop("n1", "n2")
    assert "loses catalog, document" in await sites.dynamo("us", "region evict eu", status=2)
    assert "lost: catalog, document" in await sites.dynamo("us", "region evict eu --force --wait")
    async with connect(sites.seeds["us"], timeout_ms=10_000) as db:
        assert (await db.strong("ledger").get("k")).value == 7
        assert [(await db.table(t).get("k")).value for t in ("cart", "session")] == ["tea", "ann"]

    await sites.start("eu", "n1", "n2", join="us")
    await sites.until_logged("evicted with its region", "n1", "n2")
    await sites.until_logged("joining the cluster", "n1", "n2")
    assert all((sites.root / name / "damaged-1").is_dir() for name in ("n1", "n2"))
    await sites.dynamo("us", "region add eu --config eu.yml")
    await sites.dynamo("us", "table alter ledger regions=eu:2 --wait")
    assert "still stores cart" in await sites.dynamo("us", "region remove us", status=2)
    for table in "cart", "session":
        await sites.dynamo("us", f"table alter {table} regions=eu:2 --wait")
    await sites.dynamo("eu", "region remove us")
    await sites.stop("us1", "us2")
    assert "7" in await sites.dynamo("eu", "get ledger k")
    assert "tea" in await sites.dynamo("eu", "get cart k")
