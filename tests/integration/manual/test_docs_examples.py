"""The Python examples of README.md and of everything in docs run as they stand.

A block that imports something is a program and is run against a cluster (its seed takes the place
of 127.0.0.1:7400) or against the shop (127.0.0.1:7900); any other is a fragment, which must at
least be Python.
"""

import ast
import asyncio
import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from processes.cluster_process import Program, until

from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

ROOT = Path(__file__).parents[3]
BLOCK = re.compile(
    r"^(?P<indent> *)```python\n(?P<body>.*?)^(?P=indent)```", re.MULTILINE | re.DOTALL
)
SEED, SHOP, VAULT = "127.0.0.1:7400", "127.0.0.1:7900", "127.0.0.1:7901"
DYNAMODB = "http://127.0.0.1:8000"
TUTORIAL = "docs/tutorial.md"
"""Its blocks are the files of one program, which tests/packaging runs from the wheel."""


class Example(NamedTuple):
    """One block, and where it stands."""

    path: str
    line: int
    text: str

    @property
    def is_program(self) -> bool:
        """Whether it brings all that it needs."""
        return any(isinstance(node, ast.Import | ast.ImportFrom) for node in self.tree().body)

    def tree(self) -> ast.Module:
        """The block as Python; `await` may stand outside a function in a fragment."""
        flags = ast.PyCF_ONLY_AST | ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        tree = compile(self.text, self.path, "exec", flags, dont_inherit=True)
        assert isinstance(tree, ast.Module)
        return ast.increment_lineno(tree, self.line - 1)


def examples(path: str, text: str) -> list[Example]:
    """All Python blocks of a document, without their common indent."""
    return [
        Example(
            path,
            text[: match.start("body")].count("\n") + 1,
            re.sub(rf"^{match['indent']}", "", match["body"], flags=re.MULTILINE),
        )
        for match in BLOCK.finditer(text)
    ]


DOCUMENTS = [
    path for path in (ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))) if path.exists()
]
EXAMPLES = [
    example
    for path in DOCUMENTS
    for example in examples(str(path.relative_to(ROOT)), path.read_text(encoding="utf-8"))
]


@pytest.fixture(scope="module")
def seed() -> Iterator[str]:
    """A cluster in a thread of its own, so that an example may run a loop in this one."""
    with ThreadedCluster() as cluster:
        yield cluster.seeds.split(",")[0]


@pytest.fixture(scope="module")
def shop(seed: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """All that a purchase needs, on that cluster: its addresses by the usual ones."""
    here, seeds = tmp_path_factory.mktemp("shop"), f"--seeds={seed}"
    with (
        _served(here, "vault", seeds, f"--key-file={here}/key") as vault,
        _served(here, "provider", "--notify=", f"--ledger={here}/ledger") as bank,
        _served(here, "serve", seeds, f"--peer=vault={vault}", f"--peer=provider={bank}") as rest,
    ):
        yield {SHOP: rest, VAULT: vault}


@pytest.fixture
def gateway(seed: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ThreadedGateway(seed) as running:
        yield running.endpoint


@contextmanager
def _served(directory: Path, command: str, *options: str) -> Iterator[str]:
    """The address of a process of `dynamo-shop`."""
    file = directory / command
    program = Program(
        sys.executable,
        "-P",
        "-m",
        "dynamo_shop",
        command,
        *options,
        "--port",
        "0",
        "--ready-file",
        str(file),
    )
    try:
        asyncio.run(until(lambda: file.exists() or program.status is not None, "the shop serves"))
        assert program.status is None, program.all_output()
        yield f"127.0.0.1:{json.loads(file.read_text())['port']}"
    finally:
        program.signal(signal.SIGTERM)
        asyncio.run(program.ended())


@pytest.mark.slow
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda each: f"{each.path}:{each.line}")
def test_an_example_runs(
    example: Example, seed: str, request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]
) -> None:
    if not example.is_program or example.path == TUTORIAL:
        return
    if "Embedded(" in example.text:
        request.getfixturevalue("monkeypatch").chdir(request.getfixturevalue("tmp_path"))
    places = {SEED: seed}
    if SHOP in example.text:
        places |= request.getfixturevalue("shop")
    if DYNAMODB in example.text:
        places[DYNAMODB] = request.getfixturevalue("gateway")
    tree = ast.fix_missing_locations(_At(places).visit(example.tree()))
    space: dict[str, Any] = {"__name__": "__main__"}
    exec(compile(tree, example.path, "exec"), space)
    assert "Traceback" not in capsys.readouterr().err


def test_no_example_drops_a_plain_table_in_place_of_its_transactional_one() -> None:
    """`db.drop_table` prefers a plain table of the same name, which the reader may have."""
    for example in EXAMPLES:
        for name in re.findall(r'transactions\.create_table\(\s*("[^"]+")', example.text):
            assert f"db.drop_table({name}" not in example.text, f"{example.path}:{example.line}"


@pytest.mark.slow
@pytest.mark.integration
def test_the_example_tests_pass(tmp_path: Path) -> None:
    tests = [example.text for example in EXAMPLES if "def test_" in example.text]
    (tmp_path / "test_examples.py").write_text("\n".join(tests))
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert tests
    assert f"{len(tests)} passed" in done.stdout, done.stdout + done.stderr


def test_the_documents_have_examples() -> None:
    programs = [example.path for example in EXAMPLES if example.is_program]
    assert "README.md" in programs
    assert programs.count("docs/guide/client.md") >= 3
    assert "docs/shop/grpc.md" in programs


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("```python\nx = 1\n```\n", ["x = 1\n"]),
        ("```sh\nmake\n```\n```python\ny\n```", ["y\n"]),
        ("- item\n\n  ```python\n  if x:\n      y\n  ```\n", ["if x:\n    y\n"]),
        ("```python\na\n```\ntext\n```python\nb\n```", ["a\n", "b\n"]),
        ("nothing here ```python", []),
    ],
)
def test_blocks_are_found_wherever_they_stand(text: str, found: list[str]) -> None:
    assert [example.text for example in examples("some.md", text)] == found


class _At(ast.NodeTransformer):
    """The example with the test's addresses in place of the usual ones."""

    def __init__(self, places: dict[str, str]) -> None:
        self._places = places

    def visit_Constant(self, node: ast.Constant) -> ast.Constant:
        if not isinstance(node.value, str):
            return node
        text = node.value
        for usual, place in self._places.items():
            text = text.replace(usual, place)
        return ast.copy_location(ast.Constant(text), node)
