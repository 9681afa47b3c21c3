"""The bounds registry lists every limit in the code, and names existing tests and metrics."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from bounds.bound import Bound, read_default
from bounds.registry import BOUNDS, OTHER_LIMITS
from rules import SourceFile, read_sources

ROOT = Path(__file__).resolve().parents[2]
ALL_BOUNDS = [bound for bounds in BOUNDS.values() for bound in bounds]
REGISTERED = {limit for bound in ALL_BOUNDS for limit in bound.limits} | set(OTHER_LIMITS)
PACKAGES = ("dynamo", "dynamo_node", "dynamo_client", "dynamo_shop", "dynamo_ddb")


def find_limits(source: SourceFile) -> Iterator[str]:
    """Yield the file's constants and fields whose names end in MAX or max."""
    if source.module.split(".")[0] not in PACKAGES or source.module.startswith("dynamo.testing"):
        return
    for name in _find_max_names(source.tree.body):
        yield f"{source.module}:{name}"
    for node in source.tree.body:
        if isinstance(node, ast.ClassDef):
            for name in _find_max_names(node.body):
                yield f"{source.module}:{node.name}.{name}"


def _find_max_names(body: list[ast.stmt]) -> Iterator[str]:
    for statement in body:
        targets: list[ast.expr] = []
        if isinstance(statement, ast.Assign):
            for target in statement.targets:
                targets += target.elts if isinstance(target, ast.Tuple) else [target]
        elif isinstance(statement, ast.AnnAssign):
            targets = [statement.target]
        for target in targets:
            if isinstance(target, ast.Name) and re.search(r"(_max|_MAX)$", target.id):
                yield target.id


def is_duration(limit: str) -> bool:
    return re.search(r"_m?s_max$", limit.lower()) is not None


@pytest.fixture(scope="module")
def declared_limits() -> set[str]:
    sources = [source for source in read_sources(ROOT) if "_max" in source.text.lower()]
    return {limit for source in sources for limit in find_limits(source)}


@pytest.mark.slow
def test_every_limit_in_the_code_is_registered(declared_limits: set[str]) -> None:
    assert len(declared_limits) > 50
    missing = sorted(name for name in declared_limits - REGISTERED if not is_duration(name))
    assert not missing, f"add to BOUNDS or OTHER_LIMITS in bounds/registry.py: {missing}"


@pytest.mark.slow
def test_every_registered_limit_is_in_the_code(declared_limits: set[str]) -> None:
    stale = [name for name in sorted(REGISTERED - declared_limits) if name.lower().endswith("max")]
    assert not stale, f"registered but not in the code: {stale}"
    for name in REGISTERED:
        read_default(name)


@pytest.mark.parametrize(
    "code",
    [
        "QUEUE_MAX = 5",
        "class Limits:\n    queue_max: int = 5",
        "_QUEUE_MAX: Final = 5",
        "A_MAX, B_MIN = 5, 6",
    ],
)
def test_new_limit_is_detected(code: str) -> None:
    (found,) = find_limits(SourceFile("dynamo/coordination/new.py", code))
    assert found not in REGISTERED
    assert not is_duration(found)


@pytest.mark.parametrize("bound", ALL_BOUNDS, ids=lambda bound: bound.resource)
def test_named_test_and_metric_exist(bound: Bound) -> None:
    file, _, name = bound.test.partition("::")
    text = (ROOT / "tests" / file).read_text(encoding="utf-8")
    assert re.search(rf"^(async )?def {name}\(", text, re.MULTILINE), f"{file} has no {name}"
    metric = bound.metric
    assert not metric or f"`{metric}`" in (ROOT / "docs/reference/metrics.md").read_text()


def test_no_limit_is_registered_twice() -> None:
    named = [limit for bound in ALL_BOUNDS for limit in bound.limits]
    assert len(named) == len(set(named))
    assert not set(named) & set(OTHER_LIMITS)
