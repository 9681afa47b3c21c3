"""The commands and the console show what docs/start.md says, on a cluster of real processes."""

import asyncio
import html
import re
import shlex
import signal
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest
from cluster_process import SMALL_NODE, Program, free_port, pause, until
from typer.testing import CliRunner

from dynamo_client.cli import app

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"(?s)```(console|text)\n(.*?)```")
STEP = re.compile(r"(?m)^\$ (.*)\n((?:(?!\$ ).*\n)*)")


def normalize(text):
    """Remove the spacing, and what depends on the coordinator: clocks and the order of siblings."""
    text = " ".join(re.sub(r"(?m)^\d+: ", "", text).split())
    text = re.sub(r"(n\d:\d+\.\d+ )+", "CLOCK ", text)
    return re.sub(r'pears(" CLOCK "| )apples', r"apples\1pears", text)


def matches(expected, printed):
    parts = (re.escape(normalize(part)) for part in expected.split("…"))
    return re.fullmatch(".*".join(parts), normalize(printed))


def read_page(url):
    with urlopen(url, timeout=30) as response:
        return html.unescape(re.sub(r"<[^>]*>", " ", response.read().decode()))


async def wait_for_output(expected, read, *arguments):
    deadline = asyncio.get_running_loop().time() + 60
    while not matches(expected, printed := await asyncio.to_thread(read, *arguments)):
        assert asyncio.get_running_loop().time() < deadline, (expected, normalize(printed))
        await pause()


class Terminal:
    def __init__(self, directory, port):
        self.directory, self.port, self.servers = directory, port, []

    def dynamo(self, words):
        """Runs in this process, which saves starting it."""
        options = ["--seeds", f"127.0.0.1:{self.port}", "--timeout-ms", "20000"]
        result = CliRunner().invoke(app, [*options, *words])
        assert result.exit_code == 0, (words, result.output, result.exception)
        return result.stdout

    async def start(self, words, ready):
        self.servers.append(server := Program(*SMALL_NODE, *words, cwd=self.directory))
        await until(lambda: ready in server.all_output() or server.status is not None, ready, 60)
        assert server.status is None, server.all_output()

    async def run(self, command, expected):
        name, *words = shlex.split(command)
        if name == "dynamo-node":
            await self.start(words[:-2], '"serving"')  # without the redirection and &
        elif words == ["hints"]:
            await wait_for_output(expected, self.dynamo, words)
        elif name == "dynamo":
            printed = await asyncio.to_thread(self.dynamo, words)
            assert matches(expected, printed), (command, printed)
        else:
            path = shlex.quote(str(Path(sys.executable).parent))
            program = Program("sh", "-c", f"PATH={path}:$PATH; {command}", cwd=self.directory)
            assert await program.ended(90) == 0, (command, program.all_output())
            assert matches(expected, "\n".join(program.out)), (command, program.all_output())


@pytest.mark.slow
@pytest.mark.integration
async def test_the_tour(tmp_path):
    terminal = Terminal(tmp_path, free_port(5))

    def read(name):
        text = (ROOT / name).read_text()
        return re.sub(r"\b7[456]0\d\b", lambda at: str(int(at[0]) - 7400 + terminal.port), text)

    page = read("docs/start.md")
    url = re.search(r"<(http://.*?)>", page)[1]
    blocks = BLOCK.findall(page)
    assert {kind for kind, _ in blocks} == {"console", "text"}
    try:
        # cluster.yml has this cluster too, until a reader edits it.
        up = ["up", "--nodes", "4", "--port", str(terminal.port), "--quiet", "--no-restart"]
        await terminal.start(up, "is ready")
        for kind, text in blocks:
            if kind == "text":
                await wait_for_output(f"…{text}…", read_page, url)
            for command, expected in STEP.findall(text):
                await terminal.run(command, expected)
    finally:
        for server in terminal.servers:
            server.signal(signal.SIGTERM)
        for server in terminal.servers:
            await server.ended(30)
