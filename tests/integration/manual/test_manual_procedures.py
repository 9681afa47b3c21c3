"""The manual's commands for joining, leaving, replacing and recovering, run under load.

Only the addresses are replaced. In the second run of each procedure, the first address is mistyped,
and nodes are killed and restarted during the change.
"""

import asyncio
import os
import re
import shlex
import signal
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import CLIENT_COMMAND, SMALL_NODE, Program, free_port, until
from timing.polling import pause

from dynamo.config import builtin
from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import Database, Unavailable, connect
from dynamo_node.config.renderer import render

pytestmark = [
    pytest.mark.integration,
    pytest.mark.long,
    pytest.mark.parametrize("has_mishaps", [False, True], ids=["clean", "mishaps"]),
]

MANUAL = Path(__file__).parents[3] / "docs/operate/operations.md"
TIMEOUT_S = 60


def read_procedure(heading: str) -> list[str]:
    section = MANUAL.read_text().split(f"\n### {heading}\n")[1].split("\n#")[0]
    (block,) = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    return block.splitlines()


class Operator:
    """Types the commands in a directory that has cluster.yml."""

    def __init__(self, path: Path, has_mishaps: bool) -> None:
        self._path, self._port, self._has_mishaps = path, free_port(5), has_mishaps
        self.await_service: Callable[[], Awaitable[None]] = pause
        """Runs while the address is wrong."""
        self._programs: list[Program] = []
        self._nodes: dict[str, tuple[Program, list[str]]] = {}
        config = replace(builtin(3, str(path / "data"), self._port), id="ab" * 8, partitions=16)
        (path / "cluster.yml").write_text(render(config))
        self.seeds = ",".join(node.seed for node in config.nodes)

    async def follow(self, lines: list[str], *, restarts_n1: bool = True) -> None:
        commits = [line for line in lines if "commit" in line and "--address" in line]
        stopped: list[list[str]] = []
        for line in lines:
            if self._has_mishaps and line in commits[:1]:  # keeps the change from finishing
                stopped.append(await self.kill("n4"))
            if self._has_mishaps and "--name n4" in line:  # once it runs, it corrects the address
                await self.type(re.sub(r"HOST\d:7400", f"127.0.0.1:{reserve_port()}", commits[0]))
                await self.await_service()
                await self.type("dynamo member cancel")
            if self._has_mishaps and "--wait" in line:
                await self.type(line.replace("--wait", ""))
                if restarts_n1:
                    await self.start_node(await self.kill("n1"))
                for words in stopped:
                    await self.start_node(words)
                await self.type("dynamo transfers --wait")
            else:
                await self.type(line)

    async def type(self, line: str) -> None:
        local = re.sub(
            r"HOST(\d):7400", lambda at: f"127.0.0.1:{self._port + int(at[1]) - 1}", line
        )
        command, *words = shlex.split(local, comments=True)
        if command == "dynamo-node":
            await self.start_node(words)
            return
        assert command == "dynamo"
        program = self._start(*CLIENT_COMMAND, "--seeds", self.seeds, *words)
        status = await program.ended(TIMEOUT_S)
        print(f"$ {line}\n{program.all_output()}")
        assert status == (1 if "exits with 1" in line else 0), line

    async def start_node(self, words: list[str]) -> None:
        program = self._start(*SMALL_NODE, *words)
        self._nodes[words[words.index("--name") + 1]] = program, words
        await until(
            lambda: program.status is not None or '"serving"' in program.all_output(),
            f"{words} starts",
            TIMEOUT_S,
        )
        assert program.status is None, program.all_output()

    async def kill(self, name: str) -> list[str]:
        """Return the arguments that start the node again."""
        program, words = self._nodes.pop(name)
        assert program.status is None, program.all_output()
        os.kill(int((self._path / "data" / name / "node.pid").read_text()), signal.SIGKILL)
        await program.ended()
        return words

    async def stop(self) -> None:
        for program in self._programs:
            program.signal(signal.SIGTERM)
        await asyncio.gather(*(program.ended(TIMEOUT_S) for program in self._programs))

    def _start(self, *command: str) -> Program:
        self._programs.append(Program(*command, cwd=self._path))
        return self._programs[-1]


class Load:
    """Writes new items to a sloppy, a strong and a transactional table, and reads each back."""

    def __init__(self, db: Database) -> None:
        self.db = db
        self._tables = {
            "cart": db.table("cart"),
            "ledger": db.strong("ledger"),
            "orders": db.transactions.table("orders"),
        }
        self.written: dict[str, list[str]] = {name: [] for name in self._tables}
        self.failures = Counter[str]()

    async def run(self, name: str) -> None:
        for key in map(str, count()):
            try:
                await self._tables[name].put(key, {"key": key})
                self.written[name].append(key)
                await self._tables[name].get(key)
            except Unavailable as error:
                print(f"{name} failed in epoch {self.db.ring().epoch}: {error!r}")
                self.failures[name] += 1
            for _ in range(5):
                await pause()

    def count_writes(self) -> dict[str, int]:
        return {name: len(keys) for name, keys in self.written.items()}

    async def progress(self) -> None:
        before = self.count_writes()
        await until(
            lambda: all(len(keys) > before[name] + 10 for name, keys in self.written.items()),
            "every table takes writes",
            TIMEOUT_S,
        )

    async def verify(self, seeds: str, *members: str) -> None:
        await wait_until_all_serve(seeds, len(members))
        await self.progress()
        assert (self.db.ring().names, self.db.target()) == (members, None)
        for name, table in self._tables.items():
            for key in list(self.written[name]):
                item = await table.get(key)
                assert (item if name == "orders" else item.value) == {"key": key}, name


@asynccontextmanager
async def serve(path: Path, has_mishaps: bool) -> AsyncIterator[tuple[Operator, Load]]:
    operator = Operator(path, has_mishaps)
    try:
        start = "dynamo-node run --auto --config cluster.yml --name "
        await asyncio.gather(*(operator.type(start + name) for name in ("n1", "n2", "n3")))
        await wait_until_all_serve(operator.seeds, 3)
        async with connect(operator.seeds, timeout_ms=10_000) as db, asyncio.TaskGroup() as group:
            await db.create_table("ledger", conflict_rule="strong", exist_ok=True)
            await db.transactions.create_table("orders")
            load = Load(db)
            tasks = [group.create_task(load.run(name)) for name in load.written]
            await load.progress()
            operator.await_service = load.progress
            yield operator, load
            for task in tasks:
                task.cancel()
    finally:
        await operator.stop()


async def test_add_and_remove_a_node(tmp_path: Path, has_mishaps: bool) -> None:
    async with serve(tmp_path, has_mishaps) as (operator, load):
        await operator.follow(read_procedure("Add a node"))
        await load.verify(operator.seeds, "n1", "n2", "n3", "n4")
        await operator.follow(read_procedure("Remove a node"))
        await operator.kill("n4")
        await load.verify(operator.seeds, "n1", "n2", "n3")
        assert not load.failures


async def test_replace_a_host(tmp_path: Path, has_mishaps: bool) -> None:
    async with serve(tmp_path, has_mishaps) as (operator, load):
        await operator.kill("n3")
        await operator.follow(read_procedure("Replace a host"), restarts_n1=False)
        await load.verify(operator.seeds, "n1", "n2", "n4")
        assert not load.failures


async def test_recover_from_one_survivor(tmp_path: Path, has_mishaps: bool) -> None:
    async with serve(tmp_path, has_mishaps) as (operator, load):
        replicated = load.count_writes()
        await operator.type("dynamo repair")
        operator.await_service = pause  # one node has no quorum
        await asyncio.gather(operator.kill("n2"), operator.kill("n3"))
        for name, size in replicated.items():  # n1 may lack the later writes
            del load.written[name][size:]
        await operator.follow(read_procedure("Recover from the survivors"))
        await load.verify(operator.seeds, "n1", "n4", "n5")
