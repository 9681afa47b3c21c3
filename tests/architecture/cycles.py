"""Find cycles among the imports of the packages' modules, including deferred imports."""

import ast
from collections.abc import Collection, Iterable
from graphlib import CycleError, TopologicalSorter

from rules import SourceFile

ANNOTATION_IMPORTS = {
    ("dynamo.wire.rpc.connection", "dynamo.wire.rpc.listener"),
    ("dynamo.wire.rpc.grpcio.relay", "dynamo.wire.rpc.listener"),
    ("dynamo.wire.rpc.grpcio.server", "dynamo.wire.rpc.listener"),
    ("dynamo.wire.rpc.nghttp2.call", "dynamo.wire.rpc.nghttp2.connection"),
    ("dynamo.wire.rpc.nghttp2.connection", "dynamo.wire.rpc.listener"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.commerce.carts"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.commerce.catalog"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.commerce.logins"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.lazy.transactions"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.locks"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.mapping"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.session"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.transactions.manager"),
    ("dynamo_client._runtime.lazy_types", "dynamo_client.transactions.optimistic"),
    ("dynamo_client.sync.lazy_types", "dynamo_client.sync.iterators"),
    ("dynamo_client.sync.lazy_types", "dynamo_client.sync.mapping"),
    ("dynamo_client.sync.lazy_types", "dynamo_client.sync.transactions"),
    ("dynamo_shop.gateway.route", "dynamo_shop.gateway.visit"),
}
"""The (importer, imported) pairs that may close a cycle, lazily or under `if TYPE_CHECKING`."""


def build_import_graph(
    sources: Iterable[SourceFile], *, with_annotations: bool
) -> dict[str, set[str]]:
    """Return the project modules that each one imports."""
    modules = {source.module: source for source in sources if not source.is_test}
    graph: dict[str, set[str]] = {name: set() for name in modules}
    for name, source in modules.items():
        skipped = set() if with_annotations else _find_deferred_nodes(source)
        for node in source.find(ast.Import, ast.ImportFrom):
            if isinstance(node, ast.Import) and node not in skipped:
                graph[name].update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node not in skipped:
                base = source.resolve_base(node)
                names = [f"{base}.{alias.name}" for alias in node.names]
                graph[name].update(each if each in modules else base for each in names)
        for function, call in source.calls if "import_module" in source.text else ():
            if function.endswith("import_module") and isinstance(call.args[0], ast.Constant):
                graph[name].add(call.args[0].value)
        graph[name] = {each for each in graph[name] if each in modules and each != name}
    return graph


def find_cycle(
    sources: Iterable[SourceFile], exempt: Collection[tuple[str, str]] = ()
) -> list[str]:
    """Return the modules of one cycle, each importing the next, or an empty list."""
    graph = build_import_graph(sources, with_annotations=True)
    for importer, imported in exempt:
        graph[importer].discard(imported)
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1][::-1]
    return []


def _find_deferred_nodes(source: SourceFile) -> set[ast.AST]:
    """Return the imports that do not run with their module, which includes the lazy ones."""
    lazy = {node for node in source.find(ast.Import, ast.ImportFrom) if node.is_lazy}
    return lazy | {
        statement
        for node in source.find(ast.If)
        if isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"
        for statement in node.body
    }
