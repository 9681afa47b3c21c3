"""How `dynamo-shop up` keeps its processes: small ones, which are there at once."""

import asyncio
import json
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from cluster_process import until

from dynamo_shop.local import keeper as keeping
from dynamo_shop.local import life
from dynamo_shop.local.keeper import Keeper
from dynamo_shop.local.plan import Program

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SERVES = """
import json, os, signal, sys
def end(*_):
    os.unlink(sys.argv[1]); sys.exit()
signal.signal(signal.SIGTERM, end)
open(sys.argv[1] + "~", "w").write(json.dumps({"pid": os.getpid()}))
os.rename(sys.argv[1] + "~", sys.argv[1])
while True: signal.pause()
"""
FAILS = "import sys; sys.exit('there is no such thing')"
HANGS = SERVES.replace("os.unlink(sys.argv[1]); sys.exit()", "pass")


class Shop:
    """Some programs, kept in a task, and what was said of them."""

    def __init__(self, directory: Path, *stages: dict[str, str]) -> None:
        self.said: list[str] = []
        self._directory = directory
        programs = [[self._program(*each) for each in stage.items()] for stage in stages]
        self.keeper = Keeper(programs, self)
        self.run = asyncio.create_task(self.keeper.run(self._opened))

    def say(self, text: str) -> None:
        self.said.append(text)

    def line(self, name: str, text: str) -> None:
        self.said.append(f"{name} | {text}")

    def pid(self, name: str) -> int:
        """0 while it does not serve."""
        file = self._directory / name
        return int(json.loads(file.read_text())["pid"]) if file.exists() else 0

    @property
    def serving(self) -> list[str]:
        """Who has a ready file."""
        return sorted(file.name for file in self._directory.iterdir())

    async def _opened(self) -> None:
        self.say(f"open: {self.serving}")

    def _program(self, name: str, text: str) -> Program:
        file = self._directory / name
        return Program(name, (sys.executable, "-I", "-S", "-c", text, str(file)), file)


def _exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def starting_with(said: list[str], words: str) -> Callable[[], bool]:
    return lambda: any(each.startswith(words) for each in said)


async def test_what_dies_is_started_again_and_all_end_together(tmp_path: Path) -> None:
    shop = Shop(tmp_path, {"store": SERVES}, {"vault": SERVES, "services": SERVES})
    await until(starting_with(shop.said, "open"), "all serve")
    assert shop.said == ["open: ['services', 'store', 'vault']"]
    killed = shop.pid("vault")
    os.kill(killed, signal.SIGKILL)
    await until(lambda: shop.pid("vault") != killed, "it is started again")
    await until(starting_with(shop.said, "vault serves again"), "and seen")
    assert "killed by SIGKILL); starting it again in 0.2 s" in shop.said[1]
    shop.keeper.stop()
    assert await shop.run == 0
    assert not shop.serving, "each ended by itself"


async def test_what_never_serves_ends_all_with_its_last_words(tmp_path: Path) -> None:
    shop = Shop(tmp_path, {"store": SERVES}, {"vault": FAILS}, {"services": SERVES})
    assert await shop.run == 1
    assert "without ever serving; its last words:\n    there is no such thing" in shop.said[-1]
    assert not any("open" in each for each in shop.said)
    assert not shop.serving


async def test_what_does_not_end_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeping, "STOP_S", 0.2)
    shop = Shop(tmp_path, {"store": HANGS})
    await until(starting_with(shop.said, "open"), "it serves")
    pid = shop.pid("store")
    shop.keeper.stop()
    assert await shop.run == 1
    assert shop.said[-1] == "store is killed; it recovers at the next start"
    assert not _exists(pid)


async def test_nothing_outlives_who_started_it() -> None:
    command = f"{sys.executable} -I -S {life._TIED} $$ /bin/sleep 60 & echo $!; wait"
    parent = await asyncio.create_subprocess_exec(
        "/bin/sh", "-c", command, stdout=asyncio.subprocess.PIPE
    )
    assert parent.stdout is not None
    child = Path("/proc") / (await parent.stdout.readline()).decode().strip()
    await until(lambda: b"sleep" in (child / "cmdline").read_bytes(), "it runs")
    parent.kill()
    await parent.wait()
    await until(lambda: not child.exists(), "it ends with its parent")
