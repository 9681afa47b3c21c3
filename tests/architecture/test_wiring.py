"""No callback has a placeholder that would hide a forgotten assignment."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest
from rules import SourceFile, read_sources

pytestmark = pytest.mark.slow

PLACEHOLDER_TYPES = {"bool", "bytes", "dict", "float", "frozenset", "int", "list", "set", "tuple"}
BEFORE_ROUTER = "the client links to its seeds and fetches a view before it has a router"
OPTIONAL = {
    "Calls.on_epoch_announced": BEFORE_ROUTER,
    "ConnectionPool.on_linked": BEFORE_ROUTER,
    "ConnectionPool.on_time": BEFORE_ROUTER,
    "Peer.on_slow": BEFORE_ROUTER,
    "Router.on_regions": "only a client that may fail over observes it, and only for a time",
    "ChangeStream.key_filter": "the public `only` sets it, if the consumer wants a filter",
    "ClusterTime.read_suspended_ms": "only a real machine sleeps",
    "Governor.read_clock_ms": "a component outside a scheduler has a governor that times nothing",
    "ReconfigurationManager.admit": "the space check is optional; an embedded store has none",
    "Forest.on_clear": "recovery clears trees before an epoch's `MerkleTrees` exist",
    "ReconfigurationManager.find_planner": "the simulator plans within the step",
    "MerkleTrees.on_rescan": "the trees of registers have no stable vectors to notify",
}


def find_placeholders(source: SourceFile) -> Iterator[str]:
    """Yield each public attribute that a constructor sets to a lambda, or to a type such as `int`.

    A private attribute is exempt, because no other module may assign it.
    """
    for owner in source.nodes:
        if not isinstance(owner, ast.ClassDef):
            continue
        constructors = [it for it in owner.body if getattr(it, "name", "") == "__init__"]
        for node in (node for it in constructors for node in ast.walk(it)):
            for target, value in _list_assignments(node):
                holder, _, name = ast.unparse(target).rpartition(".")
                is_stub = isinstance(value, ast.Lambda) or ast.unparse(value) in PLACEHOLDER_TYPES
                if is_stub and holder == "self" and not name.startswith("_"):
                    yield f"{owner.name}.{name}"


def _list_assignments(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    if isinstance(node, ast.AnnAssign) and node.value is not None:
        yield node.target, node.value
    elif isinstance(node, ast.Assign):
        for target in node.targets:
            if isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple):
                yield from zip(target.elts, node.value.elts, strict=False)
            else:
                yield target, node.value


def test_only_optional_callbacks_have_placeholders() -> None:
    sources = read_sources(Path(__file__).parents[2])
    checked = [it for it in sources if it.path.startswith(("dynamo/", "node/", "client/"))]
    found = {name for source in checked for name in find_placeholders(source)}
    assert found == OPTIONAL.keys(), "pass it to the constructor, or declare it without a value"


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("self.on_done = lambda: None", True),
        ("self.on_done: Callable[[], int] = int", True),
        ("self.count, self.on_done = 0, lambda: None", True),
        ("self.on_done = on_done", False),
        ("self.on_done: Callable[[], None]", False),
    ],
)
def test_violations_are_found(statement: str, is_found: bool) -> None:
    source = SourceFile("dynamo/job.py", f"class Job:\n  def __init__(self):\n    {statement}")
    assert list(find_placeholders(source)) == ["Job.on_done"] * is_found
