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
from drivers.browser import open_browser
from processes import cluster_process
from processes.cluster_process import SMALL_NODE, Program, free_port, until
from shop.gateway import RECIPIENT
from shop.storefront_tab import Tab
from timing.polling import pause
from typer.testing import CliRunner

from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.shop.process import FIRST_NODE, PORT_GROUPS, PORTS_EACH
from dynamo_client.cli import app

ROOT = Path(__file__).parents[3]
SHOP_HEADING = "## Run a shop on it"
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

    async def start(self, words, ready, command=SMALL_NODE):
        self.servers.append(server := Program(*command, *words, cwd=self.directory))
        await until(lambda: ready in server.all_output() or server.status is not None, ready, 60)
        assert server.status is None, server.all_output()

    async def run(self, command, expected):
        name, *words = shlex.split(command)
        if name == "dynamo-node":
            await self.start(words[:-2], '"serving"')  # without the redirection and &
        elif words == ["hints"]:
            await wait_for_output(expected, self.dynamo, words)
        elif name == "dynamo" and "$(" not in command:
            printed = await asyncio.to_thread(self.dynamo, words)
            assert matches(expected, printed), (command, printed)
        else:
            path = shlex.quote(str(Path(sys.executable).parent))
            variables = f"export PATH={path}:$PATH DYNAMO_SEEDS=127.0.0.1:{self.port}"
            program = Program("sh", "-c", f"{variables}; {command}", cwd=self.directory)
            assert await program.ended(90) == 0, (command, program.all_output())
            assert matches(expected, "\n".join(program.out)), (command, program.all_output())


@pytest.fixture
async def terminal(tmp_path):
    terminal = Terminal(tmp_path, free_port(5))
    yield terminal
    for server in terminal.servers:
        server.signal(signal.SIGTERM)
    for server in terminal.servers:
        await server.ended(30)


async def start_tour(terminal):
    """Start the cluster, and return the page's parts on the store and the shop, with its ports."""
    # cluster.yml has this cluster too, until a reader edits it.
    up = ["up", "--nodes", "4", "--port", str(terminal.port), "--quiet", "--no-restart"]
    await terminal.start(up, "is ready")
    text = (ROOT / "docs/start.md").read_text()
    page = re.sub(r"\b7[456]0\d\b", lambda at: str(int(at[0]) - 7400 + terminal.port), text)
    return page.split(SHOP_HEADING)


@pytest.mark.slow
@pytest.mark.integration
async def test_the_tour(terminal):
    page, _ = await start_tour(terminal)
    url = re.search(r"<(http://.*?)>", page)[1]
    blocks = BLOCK.findall(page)
    assert {kind for kind, _ in blocks} == {"console", "text"}
    for kind, text in blocks:
        if kind == "text":
            await wait_for_output(f"…{text}…", read_page, url)
        for command, expected in STEP.findall(text):
            await terminal.run(command, expected)


def add_to_cart(tab, page, name):
    tab.open(re.search(r"<http://[^/]*:7910(.*?)>", page)[1], name)
    tab.press(name, "Add to cart")
    tab.press("Add to cart", "Your cart")


def buy_three_mugs(tab):
    mugs = tab.find(".cart input").get_attribute("name")
    tab.press("Check out", "Check out as a guest", **{mugs: "3"})
    tab.press("Continue as", "Where should we send it?", email="ann@example.com")
    tab.press("Continue", "How fast", **RECIPIENT)
    tab.press("Continue", "$55.95")
    tab.press("Pay", "Thank you", number="4242 4242 4242 4242", expiry="01/39", security_code="123")


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.long
@pytest.mark.external
async def test_shopping_in_chromium(terminal, monkeypatch):
    monkeypatch.setattr(cluster_process, "LIFE_S", 400)
    _, page = await start_tour(terminal)
    port = free_base_port(PORT_GROUPS, PORTS_EACH) - FIRST_NODE
    installed = ["SHOP_INSTALLED=", f"BIN={Path(sys.executable).parent}"]
    words = ["shop", *installed, f"DYNAMO_SEEDS=127.0.0.1:{terminal.port}", f"ARGS=--port {port}"]
    await terminal.start(words, "shop is ready", ["make", "-f", str(ROOT / "Makefile")])
    other_port = free_base_port(PORT_GROUPS, PORTS_EACH) - FIRST_NODE
    second = f"! dynamo-shop up --seeds $DYNAMO_SEEDS --port {other_port} 2>&1"
    await terminal.run(second, "…already has a shop…")
    with open_browser() as browser:
        tab = Tab(browser, f"http://127.0.0.1:{port + 10}")
        await asyncio.to_thread(add_to_cart, tab, page, "Sunglasses")
        key = (await asyncio.to_thread(terminal.dynamo, ["scan", "shop_cart"])).split()[0]
        owners = await asyncio.to_thread(terminal.dynamo, ["ring", "shop_cart", key])
        victim = "n3" if "n3" in owners else "n4"
        url = re.search(r"<(http://\S*console.*?)>", page)[1] + f"&key={key}"
        for _, text in BLOCK.findall(page.replace("n3", victim)):
            for command, expected in STEP.findall(text):
                await terminal.run(command, expected)
            if "kill" in text:
                await asyncio.to_thread(add_to_cart, tab, page, "Mug")
                await wait_for_output(f"…{owners}…hint current…", read_page, url)
        await wait_for_output(f"…{victim} current…", read_page, url)
        await asyncio.to_thread(buy_three_mugs, tab)
