"""A node's API servers and console depend on its protocols, not on how the node runs."""

import ast
from collections.abc import Iterable
from pathlib import Path

import pytest
from rules import SourceFile

NODE = Path(__file__).resolve().parents[2] / "node"
FORBIDDEN = ("dynamo_node.runtime.node", "dynamo.kernel")


def find_forbidden_chains(sources: Iterable[SourceFile]) -> list[str]:
    """Return the chains of imports, also indirect and type-only ones, from the API to the node."""
    imports = {source.module: set(list_imported(source)) for source in sources}
    chains = {module: [module] for module in imports if module.startswith("dynamo_node.api")}
    pending, found = list(chains), []
    for module in pending:
        for imported in sorted(imports[module]):
            if imported.startswith(FORBIDDEN):
                found.append(" -> ".join([*chains[module], imported]))
            elif imported in imports and imported not in chains:
                chains[imported] = [*chains[module], imported]
                pending.append(imported)
    return found


def list_imported(source: SourceFile) -> Iterable[str]:
    """Yield the imported modules; in `from package import name`, the name may be one."""
    yield from (imported for _, imported in source.imports())
    for node in source.nodes:
        if isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@pytest.mark.slow
def test_the_api_does_not_import_the_concrete_node() -> None:
    sources = [
        SourceFile(str(path.relative_to(NODE.parent)), path.read_text(encoding="utf-8"))
        for path in sorted((NODE / "dynamo_node").rglob("*.py"))
    ]
    assert "dynamo_node.api.http.server" in {source.module for source in sources}
    assert find_forbidden_chains(sources) == []


def test_an_indirect_import_is_detected() -> None:
    sources = [
        SourceFile("node/dynamo_node/api/servers.py", "from dynamo_node.network import relay"),
        SourceFile("node/dynamo_node/network/relay.py", "import dynamo_node.runtime.node"),
    ]
    assert find_forbidden_chains(sources) == [
        "dynamo_node.api.servers -> dynamo_node.network.relay -> dynamo_node.runtime.node"
    ]
