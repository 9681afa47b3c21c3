"""The built wheel works outside the checkout, with no extra and with each extra alone."""

import json
import os
import re
import shlex
import signal
import subprocess
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from urllib.request import urlopen

import openpyxl
import pytest
from drivers.ddb_clients import create_client, create_table, wire
from installation import ROOT, SOURCES, TIMEOUT_S, Installation, build_and_unpack
from processes.cluster_process import free_port
from processes.web_server import fetch, fetch_many, kill_holder, process_group, read_log, wait_for
from timing.polling import poll

from dynamo_bench.shop.process import FIRST_NODE, PORT_GROUPS, PORTS_EACH, free_base_port

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
DOWNLOADS = pytest.mark.long
"""The mark of extras that the development environment lacks."""
OPTIONAL_MODULES = {
    "dynamo.toolkit.staleness.histograms": "bench",
    "dynamo.toolkit.staleness.regions": "bench",
    "dynamo.toolkit.staleness.store": "bench",
    "dynamo.toolkit.staleness.wars": "bench",
    "dynamo.toolkit.staleness.worker": "bench",
    "dynamo.wire.tracing.https": "tracing",
    "dynamo.wire.tracing.propagation": "tracing",
    "dynamo.wire.tracing.spans": "tracing",
    "dynamo_bench.performance.other_stores.django_site.application": "peers",
    "dynamo_bench.performance.other_stores.library.sample_tests": "peers",
    "dynamo_bench.shop.zones.cart_faults": "shop",
    "dynamo_client._cluster.tracing": "tracing",
    "dynamo_client.backups.repository.aws_credentials": "backup",
    "dynamo_client.backups.repository.s3": "backup",
    "dynamo_client.cli.cluster_file": "node",
    "dynamo_client.django.cache": "Django",
    "dynamo_client.django.sessions": "Django",
    "dynamo_ddb.migration.ion_reader": "ion",
    "dynamo_node.observability.tracing": "tracing",
}
"""Modules that are imported on demand, with what they need."""
PACKAGES = {
    "": ["dynamo_client"],
    "backup": ["dynamo_client"],
    "bench": ["dynamo", "dynamo_bench"],
    "dynamodb": ["dynamo_ddb"],
    "embedded": ["dynamo_node.embedded"],
    "examples": ["dynamo_pytest"],
    "fuzz": [],
    "ion": ["dynamo_ddb"],
    "node": ["dynamo", "dynamo_node", "dynamo_protos"],
    "parquet": ["dynamo_client"],
    "peers": ["aetcd", "cassandra", "diskcache", "moto.server", "redis", "dynamo_bench"],
    "shop": ["dynamo_shop"],
    "stripe": ["stripe"],
    "tracing": ["dynamo_client"],
    "xlsx": ["dynamo_client"],
}
"""What each extra must be able to import. The other tests are the test of `dev`, and `make fuzz`
is that of `fuzz`, which is empty on this Python."""
CLIENT_PROGRAM = """
import sys
from dynamo_client import sync, sync_backups

with sync.connect(sys.argv[1], timeout_ms=30_000, connect_timeout_ms=30_000) as db:
    db.table("cart").put("library", {"tea": 2})
    assert db.table("cart").get("library").value == {"tea": 2}
    accounts = db.transactions.table(db.transactions.create_table("accounts"))
    db.transact(lambda transaction: transaction.put(accounts, "alice", 5))
    sync_backups.create_backup(db, "backups")
    sync_backups.restore_table(db, "backups", "accounts", as_table="copy")
    assert db.transactions.table("copy").get("alice") == 5
"""
EMBEDDED_PROGRAM = """
from importlib.util import find_spec
from dynamo_client import sync, sync_backups
from dynamo_node import Embedded, ThreadedCluster

assert not any(map(find_spec, ("aiohttp", "cryptography", "google", "grpc", "uvloop")))
with ThreadedCluster(1) as cluster:
    stores = {"a": Embedded("own"), "b": Embedded("shared", shared=True), "c": cluster.seeds}
    for name, seeds in stores.items():
        with sync.connect(seeds, timeout_ms=30_000, connect_timeout_ms=30_000) as db:
            db.create_table("notes")
            db.table("notes").put("long", "tea" * 9000, ttl="1h")
            assert db.table("notes").get("long").value == "tea" * 9000
            accounts = db.transactions.table(db.transactions.create_table("accounts"))
            db.transact(lambda transaction: transaction.put(accounts, "alice", 5))
            sync_backups.create_backup(db, name)
"""
RUN_PATIENTLY = """
import runpy, sys
import dynamo_client

dynamo_client.connect.__kwdefaults__.update(timeout_ms=30_000, connect_timeout_ms=30_000)
sys.path.insert(0, "")
runpy.run_path(sys.argv[1], run_name="__main__")
"""
"""Runs a script with timeouts that a loaded machine does not trip."""
TRACED_PROGRAM = """
import sys
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from dynamo_client import sync

trace.set_tracer_provider(provider := TracerProvider())
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
with sync.connect(sys.argv[1], tracing=True, timeout_ms=30_000, connect_timeout_ms=30_000) as db:
    db.table("cart").put("traced", 1)
"""

Install = Callable[[str], Installation]
Dynamo = Callable[..., tuple[str, ...]]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_and_unpack(tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def install(site: Path, tmp_path_factory: pytest.TempPathFactory) -> Install:
    return cache(lambda extra: Installation(site, extra, tmp_path_factory.mktemp(f"with-{extra}")))


@pytest.fixture(scope="module")
def port(install: Install) -> Iterator[int]:
    """The port of a node that has only the `node` extra."""
    port = free_port(1)
    with serving(install("node"), "dynamo-node", "up", "--nodes=1", f"--port={port}"):
        yield port


@pytest.fixture
def dynamo(port: int) -> Dynamo:
    options = (f"--seeds=127.0.0.1:{port}", "--timeout-ms=30000")
    return lambda *arguments: ("dynamo", *options, *arguments)


@contextmanager
def serving(installation: Installation, *command: str) -> Iterator[None]:
    ready = installation.directory / "ready.json"
    line = installation.command(*command, f"--ready-file={ready}")
    with subprocess.Popen(line, cwd=installation.directory) as server:
        try:
            poll(lambda: ready.exists() or server.poll() is not None, TIMEOUT_S)
            assert server.poll() is None, f"{command[0]} exited"
            yield
        finally:
            server.terminate()


def assert_names_extra(done: subprocess.CompletedProcess[str], extra: str) -> None:
    output = done.stdout + done.stderr
    assert done.returncode != 0
    assert f"pip install 'dynamo-kv[{extra}]'" in output, output
    assert "Traceback" not in output, output


def test_every_extra_is_tested() -> None:
    assert PACKAGES.keys() == {"", *PROJECT["optional-dependencies"]} - {"dev"}


def test_the_wheel_has_every_file_of_its_packages(site: Path) -> None:
    packages = [
        ROOT / "dynamo",
        *(each for name in SOURCES for each in ROOT.glob(f"{name}/dynamo_*")),
    ]
    files = [
        file.relative_to(package.parent)
        for package in packages
        for file in package.rglob("*")
        if file.is_file() and "__pycache__" not in file.parts and not package.suffix
    ]
    assert len(files) > len(packages)
    assert [file for file in files if not (site / file).exists()] == []


@pytest.mark.rotating(2)
@pytest.mark.parametrize(
    "extra",
    [pytest.param(each, marks=DOWNLOADS if each == "peers" else ()) for each in PACKAGES],
    ids=lambda extra: extra or "none",
)
def test_an_extra_alone_imports_its_modules(install: Install, extra: str) -> None:
    script = str(Path(__file__).with_name("import_all.py"))
    failures = json.loads(install(extra).check("python", script, *PACKAGES[extra]))
    optional = {module for module, need in OPTIONAL_MODULES.items() if need != extra}
    assert {module: name for module, name in failures.items() if module not in optional} == {}


def test_the_client_alone_works(install: Install, port: int, dynamo: Dynamo) -> None:
    client = install("")
    client.check("python", "-c", CLIENT_PROGRAM, f"127.0.0.1:{port}")
    assert PROJECT["version"] in client.check("dynamo", "--version")
    client.check(*dynamo("export", "cart", "cart.csv.gz"))
    client.check(*dynamo("import", "session", "cart.csv.gz"))
    assert "tea" in client.check(*dynamo("get", "session", "library"))
    assert json.loads(client.run(*dynamo("--json", "doctor")).stdout)


@pytest.mark.parametrize(
    ("script", "extra"),
    [("node", "node"), ("ddb", "dynamodb"), ("shop", "shop"), ("bench", "bench")],
)
def test_a_program_names_its_missing_extra(install: Install, script: str, extra: str) -> None:
    assert_names_extra(install("").run(f"dynamo-{script}", "--help"), extra)


def test_a_feature_names_its_missing_extra(install: Install, dynamo: Dynamo) -> None:
    client, node = install(""), install("node")
    key_file = str(client.directory / "missing-extra.key")
    node.check("dynamo-node", "keys", "create", key_file)
    openpyxl.Workbook().save(client.directory / "empty.xlsx")
    for extra, *arguments in (
        ("parquet", "export", "cart", "cart.parquet"),
        ("xlsx", "import", "cart", "empty.xlsx"),
        ("backup", "snapshot", "encrypted", f"--key-file={key_file}"),
    ):
        assert_names_extra(client.run(*dynamo(*arguments)), extra)
    assert_names_extra(node.run("dynamo-node", "up", "--dynamodb-port=1", "--data=x"), "dynamodb")
    assert_names_extra(install("bench").run("dynamo-bench", "chaos-shop"), "shop")
    embedding = client.run("python", "-c", "from dynamo_node import Embedded")
    assert "pip install 'dynamo-kv[embedded]'" in embedding.stderr
    (client.directory / "cluster.yml").touch()
    assert_names_extra(client.run("dynamo", "--data=.", "status"), "embedded")
    assert_names_extra(install("embedded").run("dynamo-node", "--help"), "node")
    program = "from dynamo_node import ThreadedCluster\nwith ThreadedCluster(1, secure=True): pass"
    assert (
        "pip install 'dynamo-kv[node]'" in install("embedded").run("python", "-c", program).stderr
    )
    gateway = node.run("python", "-c", "import dynamo_ddb.threaded")
    assert "pip install 'dynamo-kv[dynamodb]'" in gateway.stderr


def test_the_embedded_store_needs_no_server_library(install: Install) -> None:
    user = install("embedded")
    user.check("python", "-c", EMBEDDED_PROGRAM)
    dynamo = "dynamo", "--data=shared", "--timeout-ms=30000"
    assert "teatea" in user.check(*dynamo, "get", "notes", "long")
    assert json.loads(user.run(*dynamo, "--json", "doctor").stdout)


def test_a_node_serves_its_pages(port: int) -> None:
    for path in ("health", "metrics", "console"):
        with urlopen(f"http://127.0.0.1:{port + 200}/{path}", timeout=TIMEOUT_S) as response:
            assert response.read()


def read_tutorial(port: int) -> list[tuple[str, str]]:
    """Return each block's language and text, for nodes that start at `port`."""
    text = (ROOT / "docs/tutorial.md").read_text()
    text = re.sub(r":740(\d)", lambda found: f":{port + int(found[1])}", text)
    text = text.replace("timeout_ms=5000", "timeout_ms=30_000, connect_timeout_ms=30_000")
    return re.findall(r"^```(\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def apply_block(language: str, body: str, directory: Path) -> None:
    if language == "python":
        (directory / body.split()[1]).write_text(body)
    elif language == "diff":
        old, new = (line[1:] for line in body.splitlines())
        source = (directory / "shop.py").read_text()
        assert old in source
        (directory / "shop.py").write_text(source.replace(old, new))


def test_the_tutorial_works_as_written(site: Path, tmp_path: Path) -> None:
    user, port = Installation(site, "node", tmp_path), free_port(3)
    programs = []
    with ExitStack() as servers:
        for language, body in read_tutorial(port):
            apply_block(language, body, tmp_path)
            for step in re.split(r"^\$ ", body, flags=re.MULTILINE)[1:]:
                line, _, expected = step.partition("\n")
                program, *arguments = shlex.split(line)
                programs.append(program)
                if program == "dynamo-node":
                    servers.enter_context(serving(user, program, *arguments, f"--port={port}"))
                elif program == "python":
                    assert user.check(program, "-c", RUN_PATIENTLY, *arguments) == expected, line
                else:
                    subprocess.run(line, shell=True, cwd=tmp_path, check=True, timeout=TIMEOUT_S)
    assert programs.index("dynamo-node") < programs.index("kill") < len(programs) - 1


@pytest.mark.long
def test_the_tutorial_serves_from_four_workers(site: Path, tmp_path: Path) -> None:
    user, port, data = Installation(site, "node", tmp_path), free_port(4), tmp_path / "shop-data"
    user.add("gunicorn", "packaging")
    assert list(site.rglob("*.so")) == []
    blocks, web_port = read_tutorial(port), port + 3
    (line,) = (body for _, body in blocks if body.startswith("gunicorn --workers 4"))
    arguments = shlex.split(line.replace(":8080", f":{web_port}"))
    gunicorn = user.command("python", "-m", *arguments, "--no-control-socket", "--timeout=120")

    def read_stock() -> object:
        return json.loads(wait_for(lambda: read_log(tmp_path) and fetch(web_port)))

    def sell_out() -> None:
        user.check("python", "-c", RUN_PATIENTLY, "fill.py")
        assert read_stock() == {"assam": 5, "sencha": 10}
        pages = Counter(map(json.loads, fetch_many(web_port, 40, body=b"")))
        assert pages == {"bought": 5, "sold out": 35}
        assert read_stock() == {"assam": 0, "sencha": 5}
        assert read_log(tmp_path).count("Booting worker") >= 4

    for language, body in blocks:
        if language == "python":
            apply_block(language, body, tmp_path)
    with process_group(gunicorn, tmp_path) as server:
        assert read_stock() == {}, "the workers create the store and its tables at the same time"
        sell_out()
        kill_holder(data)
        sell_out()
        user.check("dynamo", "--data=shop-data", "--timeout-ms=30000", "backup", "create", "copy")
        server.terminate()
        assert server.wait(TIMEOUT_S) == 0
    apply_block("diff", dict(blocks)["diff"], tmp_path)
    growing = "dynamo-node", "up", "--data=shop-data", "--grow", "--no-restart", f"--port={port}"
    with serving(user, *growing), process_group(gunicorn, tmp_path):
        assert read_stock() == {"assam": 0, "sencha": 5}
        sell_out()
        os.kill(int((data / "n1/node.pid").read_text()), signal.SIGKILL)
        sell_out()


def test_backup_encrypts(install: Install, dynamo: Dynamo) -> None:
    client = install("backup")
    install("node").check("dynamo-node", "keys", "create", str(client.directory / "backup.key"))
    for command in ("create", "verify"):
        client.check(*dynamo("backup", command, "backups", "--key-file=backup.key"))


def test_parquet_and_xlsx_are_read_and_written(install: Install, dynamo: Dynamo) -> None:
    workbook = openpyxl.Workbook()
    for row in (("key", "value"), ("cell", "from a sheet")):
        workbook.active.append(row)
    workbook.save(install("xlsx").directory / "sheet.xlsx")
    install("xlsx").check(*dynamo("import", "cart", "sheet.xlsx"))
    install("parquet").check(*dynamo("export", "cart", "cart.parquet"))
    install("parquet").check(*dynamo("import", "session", "cart.parquet"))
    assert "from a sheet" in install("parquet").check(*dynamo("get", "session", "cell"))


def test_tracing_records_spans(install: Install, port: int) -> None:
    spans = install("tracing").check("python", "-c", TRACED_PROGRAM, f"127.0.0.1:{port}")
    assert "trace_id" in spans


def test_dynamodb_serves_boto3(install: Install) -> None:
    port = free_port(2)
    options = ("--nodes=1", f"--port={port}", f"--dynamodb-port={port + 1}")
    with serving(install("dynamodb"), "dynamo-node", "up", *options):
        client = create_client(f"http://127.0.0.1:{port + 1}")
        table = create_table(client)
        client.put_item(TableName=table, Item=wire(pk="a", n=1))
        assert client.get_item(TableName=table, Key=wire(pk="a"))["Item"] == wire(pk="a", n=1)
        client.close()


def test_examples_has_the_pytest_plugin(install: Install) -> None:
    examples = install("examples")
    (examples.directory / "test_user.py").write_text(
        "def test(dynamo_db, dynamodb_endpoint):\n    dynamo_db.table('cart').put('k', 1)\n"
    )
    assert "1 passed" in examples.check("python", "-m", "pytest", "-q", "test_user.py")


def test_bench_predicts(install: Install) -> None:
    assert json.loads(install("bench").check("dynamo-bench", "predict", "--fit=lnkd-ssd", "--json"))


@pytest.mark.long
def test_the_shop_sells(install: Install) -> None:
    shop, port = install("shop"), free_base_port(PORT_GROUPS, PORTS_EACH) - FIRST_NODE
    with serving(shop, "dynamo-shop", "up", f"--port={port}"):
        assert json.loads(
            shop.check("dynamo-shop", "demo", "--json", f"--address=127.0.0.1:{port}")
        )
