"""Architecture rules. Each takes a source file and yields its violations.

No module imports a higher layer. Layers 0 to 4 are the I/O-free core. Above `LAYERS` come the node
and the client, which may embed a node, and then the applications (bench and shop).
"""

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from dynamo.protocol import PROTOCOL_MAX, UNRECORDED_PROTOCOL

ROOTS = (".", "node", "client", "bench", "services", "protos")
PACKAGES = (
    "dynamo",
    "dynamo_node",
    "dynamo_client",
    "dynamo_bench",
    "dynamo_shop",
    "dynamo_ddb",
    "dynamo_protos",
    "dynamo_pytest",
)

LAYERS: dict[int, tuple[str, ...]] = {
    0: (
        "config",
        "errors",
        "limits",
        "metrics",
        "model",
        "protocol",
        "reasons",
        "util",
    ),
    1: ("ring", "records", "merkle", "crdt", "due"),
    2: ("messages", "component", "due_job", "exchanges", "pacing", "ports"),
    3: ("coordination", "membership", "regions", "repair", "replica", "security", "strong"),
    4: ("kernel",),
    5: ("toolkit", "encryption", "storage", "wire", "codecs", "operations", "transactions"),
    6: ("testing", "entrypoints"),
}
IO_LAYER, TESTING_LAYER, NODE_AND_CLIENT_LAYER, APPLICATION_LAYER = 5, 6, 7, 8
ISOLATED_LAYERS = (1, 3)
"""Layers whose packages may not import each other."""
CORE_LAYERS = range(IO_LAYER)
SHARED_WITH_APPLICATIONS = (
    "dynamo.toolkit.inputs.",
    "dynamo.toolkit.process.",
    "dynamo.toolkit.terminal.",
    "dynamo.wire.certificates.",
    "dynamo.wire.rpc.",
    "dynamo.wire.tracing.",
)

BENCH_LAYERS = {"harness": 0, "chaos": 1, "performance": 2, "tuning": 3, "shop": 3, "cli": 4}
"""The packages of `dynamo_bench`. Each imports only itself and lower ones."""

CORE_LIBRARIES = (
    "__future__",
    "abc",
    "array",
    "binascii",
    "bisect",
    "collections",
    "contextlib",
    "copy",
    "dataclasses",
    "enum",
    "fractions",
    "functools",
    "hashlib",
    "heapq",
    "hmac",
    "itertools",
    "math",
    "operator",
    "re",
    "statistics",
    "string",
    "struct",
    "types",
    "typing",
    "zlib",
    "zlib_ng",
    "base64",
    "json",
    "mmh3",
    "msgpack",
    "msgspec",
)
"""The libraries that the core may import: none needs clocks, randomness, I/O or threads."""

VERSION_NAME = re.compile(r"protocol|(?<![a-z])(version|active|supported|links)", re.IGNORECASE)
FORBIDDEN_CORE_CALLS = ("open", "print", "input", "exec", "eval", "breakpoint", "__import__")


@dataclass(frozen=True)
class SourceFile:
    """A Python file and its path relative to the repository."""

    path: str
    text: str

    @cached_property
    def tree(self) -> ast.Module:
        return ast.parse(self.text, self.path)

    @cached_property
    def nodes(self) -> list[ast.AST]:
        return list(ast.walk(self.tree))

    @cached_property
    def nodes_by_type(self) -> dict[type, list[ast.AST]]:
        nodes = defaultdict(list)
        for node in self.nodes:
            nodes[type(node)].append(node)
        return nodes

    def find(self, *types: type) -> list[ast.AST]:
        return [node for each in types for node in self.nodes_by_type[each]]

    @cached_property
    def calls(self) -> list[tuple[str, ast.Call]]:
        """Each call of a name or an attribute, with the source text of what it calls."""
        named = (n for n in self.find(ast.Call) if isinstance(n.func, ast.Name | ast.Attribute))
        return [(ast.unparse(node.func), node) for node in named]

    @property
    def is_test(self) -> bool:
        return self.path.startswith("tests/")

    @property
    def module(self) -> str:
        """The dotted name under which the file is imported."""
        parts = list(Path(self.path).with_suffix("").parts)
        if parts[0] in ROOTS:
            del parts[0]
        if parts[-1] == "__init__":
            del parts[-1]
        return ".".join(parts)

    def imports(self) -> Iterator[tuple[int, str]]:
        """Yield (line, module) for each import; `from dynamo import x` counts as `dynamo.x`."""
        for node in self.find(ast.Import, ast.ImportFrom):
            if isinstance(node, ast.Import):
                yield from ((node.lineno, alias.name) for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                base = self.resolve_base(node)
                for alias in node.names:
                    yield node.lineno, f"{base}.{alias.name}" if base == "dynamo" else base

    def resolve_base(self, node: ast.ImportFrom) -> str:
        """Return the absolute name of the module that `node` imports from."""
        if not node.level:
            return node.module or ""
        package = self.module.split(".")
        if not self.path.endswith("__init__.py"):
            package = package[:-1]
        package = package[: len(package) - node.level + 1]
        return ".".join([*package, node.module] if node.module else package)


Rule = Callable[[SourceFile], Iterator[str]]


def find_layer(module: str) -> tuple[int | None, str]:
    """Return the (layer, package) of a project module; the layer is None if unassigned."""
    top, _, rest = module.partition(".")
    if top == "dynamo_protos" or module == "dynamo":
        return 0, top
    if top in ("dynamo_node", "dynamo_client"):
        return NODE_AND_CLIENT_LAYER, top
    if top != "dynamo":
        return APPLICATION_LAYER, top
    name = rest.partition(".")[0]
    for layer, packages in LAYERS.items():
        if name in packages:
            return layer, name
    return None, name


def check_layers(source: SourceFile) -> Iterator[str]:
    """Every module belongs to a layer and imports only what `may_import` allows."""
    if source.is_test:
        return
    if find_layer(source.module)[0] is None:
        yield f"{source.path}:1: {source.module} has no layer; add it to LAYERS"
        return
    for line, imported in source.imports():
        if imported.partition(".")[0] in PACKAGES and not may_import(source.module, imported):
            yield f"{source.path}:{line}: {source.module} must not import {imported}"
    for name, call in source.calls if source.module.startswith("dynamo.") else ():
        if name == "import_module" and isinstance(call.args[0], ast.Constant):
            pair = (source.module, call.args[0].value)
            if pair[1].startswith("dynamo") and not may_import(*pair):
                yield f"{source.path}:{call.lineno}: {source.module} must not import {pair[1]}"


def may_import(importer: str, imported: str) -> bool:
    layer, package = find_layer(importer)
    other, other_package = find_layer(imported)
    if layer is None or other is None:
        return False
    if package == other_package and layer == other:
        return True
    if layer == APPLICATION_LAYER:
        return _application_may_import(package, imported)
    if layer == NODE_AND_CLIENT_LAYER:
        embeds = (importer, imported) == ("dynamo_client._runtime.shared_store", "dynamo_node")
        return other < TESTING_LAYER or embeds
    if layer == IO_LAYER:
        return other in (0, 1, 2, IO_LAYER)
    return other < layer or (layer == other and layer not in ISOLATED_LAYERS)


def _application_may_import(package: str, imported: str) -> bool:
    if imported in ("dynamo_client", "dynamo_client.sync"):
        return True
    if package == "dynamo_pytest" and imported in (
        "dynamo.config",
        "dynamo.model.ignored_settings",
        "dynamo.model.system_tables",
        "dynamo_node",
        "dynamo_ddb.threaded",
    ):
        return True
    if package in ("dynamo_bench", "dynamo_ddb") and imported == "dynamo_node":  # to embed a store
        return True
    if package == "dynamo_ddb" and imported in (
        "dynamo.protocol",
        "dynamo_client.backups.single_table",
    ):
        return True
    if package == "dynamo_ddb" and f"{imported}.".startswith("dynamo.transactions.dynamodb."):
        return True
    if package == "dynamo_shop" and f"{imported}.".startswith("dynamo_client.commerce."):
        return True  # the shop stores the library's carts and login records
    if f"{imported}.".startswith(SHARED_WITH_APPLICATIONS):
        return True
    top = imported.partition(".")[0]
    return top == "dynamo_protos" or (package == "dynamo_bench" and top == "dynamo")


def check_bench_layers(source: SourceFile) -> Iterator[str]:
    """The benchmarks' packages follow `BENCH_LAYERS`, so the harness imports no sibling."""
    if not source.module.startswith("dynamo_bench."):
        return
    package = source.module.split(".")[1]
    if package not in BENCH_LAYERS:
        yield f"{source.path}:1: {package} has no layer; add it to BENCH_LAYERS"
        return
    for line, imported in source.imports():
        top, _, rest = imported.partition(".")
        other = rest.partition(".")[0]
        is_lower = other in BENCH_LAYERS and BENCH_LAYERS[other] < BENCH_LAYERS[package]
        if top == "dynamo_bench" and other != package and not is_lower:
            yield f"{source.path}:{line}: {source.module} must not import {imported}"


def check_io_free_core(source: SourceFile) -> Iterator[str]:
    """The core uses no clocks, randomness, files, sockets, threads or logging."""
    if not _is_core(source):
        return
    for line, imported in source.imports():
        top = imported.partition(".")[0]
        if top not in CORE_LIBRARIES and top not in PACKAGES:
            yield f"{source.path}:{line}: the I/O-free core must not import {imported}"
    for name, call in source.calls:
        if name in FORBIDDEN_CORE_CALLS:
            yield f"{source.path}:{call.lineno}: the core must not call {name}()"


def _is_core(source: SourceFile) -> bool:
    top = source.module.partition(".")[0]
    return not source.is_test and top == "dynamo" and find_layer(source.module)[0] in CORE_LAYERS


def check_sleeps(source: SourceFile) -> Iterator[str]:
    """Nothing blocks in `time.sleep`; tests wait for events, never for time to pass."""
    for name, call in source.calls:
        if name == "time.sleep":
            yield f"{source.path}:{call.lineno}: time.sleep; wait for an event with a deadline"
        if source.is_test and name == "asyncio.sleep" and not _is_zero(call):
            yield f"{source.path}:{call.lineno}: asyncio.sleep in a test; wait for an event"
    for node in source.find(ast.ImportFrom):
        if node.module in ("time", "asyncio") and any(each.name == "sleep" for each in node.names):
            yield f"{source.path}:{node.lineno}: import the module {node.module}, not sleep"


def _is_zero(call: ast.Call) -> bool:
    return bool(call.args) and isinstance(call.args[0], ast.Constant) and call.args[0].value == 0


def check_swallowed_errors(source: SourceFile) -> Iterator[str]:
    """Unexpected exceptions are never silently dropped."""
    for node in source.find(ast.ExceptHandler):
        if node.type is None:
            yield f"{source.path}:{node.lineno}: bare except"
        elif _is_catch_all(node.type) and all(_is_no_op(line) for line in node.body):
            yield f"{source.path}:{node.lineno}: swallows every exception"
    for name, call in source.calls:
        if name.split(".")[-1] == "suppress" and any(_is_catch_all(kind) for kind in call.args):
            yield f"{source.path}:{call.lineno}: suppresses every exception"


def _is_catch_all(kind: ast.expr) -> bool:
    kinds = kind.elts if isinstance(kind, ast.Tuple) else [kind]
    return any(ast.unparse(each) in ("Exception", "BaseException") for each in kinds)


def _is_no_op(statement: ast.stmt) -> bool:
    constant = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    return constant or isinstance(statement, ast.Pass | ast.Continue)


def check_prints(source: SourceFile) -> Iterator[str]:
    """Only CLI modules and benchmarks write to stdout."""
    top = source.module.partition(".")[0]
    if source.is_test or top == "dynamo_bench" or ".cli" in source.module.replace(".client", ""):
        return
    for name, call in source.calls:
        if name == "print":
            yield f"{source.path}:{call.lineno}: print outside a CLI module; log or return instead"


LAZY_CONSUMERS = (
    "chain",
    "enumerate",
    "filter",
    "islice",
    "iter",
    "map",
    "merge",
    "takewhile",
    "zip",
)


def check_lazy_generators(source: SourceFile) -> Iterator[str]:
    """mypyc evaluates generator expressions eagerly, so lazy code needs generator functions."""
    if source.is_test:
        return
    literals = [(node, node.elts) for node in source.find(ast.Tuple, ast.List)]
    lazy_calls = [
        (call, call.args) for name, call in source.calls if name.split(".")[-1] in LAZY_CONSUMERS
    ]
    for outer, inner in (*literals, *lazy_calls):
        if any(isinstance(each, ast.GeneratorExp) for each in inner):
            yield f"{source.path}:{outer.lineno}: a lazy generator expression; write a function"


def check_mocks(source: SourceFile) -> Iterator[str]:
    """Tests use fakes instead of mocks."""
    for line, imported in source.imports():
        if imported in ("mock", "unittest.mock", "unittest"):
            yield f"{source.path}:{line}: {imported}; write a fake"


def check_test_imports(source: SourceFile) -> Iterator[str]:
    """Nothing imports a test module, so each one can be moved or deleted by itself."""
    for line, imported in source.imports():
        if re.match(r"(tests\.(\w+\.)*)?test_", imported):
            yield f"{source.path}:{line}: imports {imported}; move the helper to tests/support"


DECOMPRESSING_LIBRARIES = {
    *("bz2", "gzip", "lzma", "tarfile", "zipfile", "zlib", "zlib_ng", "zstandard"),
    *("brotli", "compression", "lz4", "snappy", "PIL", "openpyxl"),
}
HARMLESS_NAMES = re.compile(
    "crc32|adler32|compress|compressobj|error|Z_[A-Z_]+|zlib_ng|Workbook|WriteOnlyCell"
)
DECOMPRESSORS = {
    "dynamo.toolkit.inputs.compression": "all files and messages",
    "dynamo.toolkit.inputs.workbooks": "openpyxl, which it gives its parts through `compression`",
    "dynamo_shop.domain.products.photos": "Pillow, after checking the image's size",
    "dynamo.storage.values": "records that this node compressed, under its own checksum",
    "dynamo.transactions.storage.envelope": "items that the engine compressed",
    "dynamo.transactions.storage.packed_items": "items that the engine compressed",
}


def check_decompression(source: SourceFile) -> Iterator[str]:
    """Only DECOMPRESSORS decompress; other modules may compress and compute checksums."""
    if source.is_test or source.module in DECOMPRESSORS:
        return
    aliases = [each for node in source.find(ast.Import) for each in node.names]
    modules = {each.asname or each.name.partition(".")[0]: each.name for each in aliases}
    writers = [
        call.func
        for name, call in source.calls
        if name == "gzip.GzipFile" and "mode='wb'" in map(ast.unparse, call.keywords)
    ]
    for node in source.find(ast.ImportFrom, ast.Attribute):
        if isinstance(node, ast.ImportFrom):
            module, names = source.resolve_base(node), [each.name for each in node.names]
        elif isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            module, names = modules.get(node.value.id, ""), [] if node in writers else [node.attr]
        else:
            continue
        is_library = module.partition(".")[0] in DECOMPRESSING_LIBRARIES
        for name in names:
            if name == "unpack_archive" or (is_library and not HARMLESS_NAMES.fullmatch(name)):
                yield f"{source.path}:{node.lineno}: {module}.{name}; use inputs.compression"


def check_protocol_gates(source: SourceFile) -> Iterator[str]:
    """Only `dynamo.protocol` has version numbers. Other modules name the feature they need."""
    if source.is_test or source.module == "dynamo.protocol":
        return
    found = [
        node
        for node in source.find(ast.alias, ast.Attribute)
        if re.fullmatch(r"PROTOCOL_\d+", node.name if isinstance(node, ast.alias) else node.attr)
    ]
    for node in source.find(ast.Compare, ast.Assign, ast.AnnAssign, ast.keyword, ast.Call):
        if any(map(_is_version_number, ast.iter_child_nodes(node))):
            found += [node] if VERSION_NAME.search(ast.unparse(node)) else []
    for node in found:
        yield f"{source.path}:{node.lineno}: a protocol number; use a V_ name of dynamo.protocol"


def _is_version_number(node: ast.AST) -> bool:
    is_integer = isinstance(node, ast.Constant) and isinstance(node.value, int)
    return is_integer and UNRECORDED_PROTOCOL <= node.value <= PROTOCOL_MAX + 1


RULES: tuple[Rule, ...] = (
    check_layers,
    check_bench_layers,
    check_io_free_core,
    check_sleeps,
    check_swallowed_errors,
    check_prints,
    check_mocks,
    check_test_imports,
    check_lazy_generators,
    check_decompression,
    check_protocol_gates,
)


def read_sources(root: Path) -> list[SourceFile]:
    """Read all package and test files, except generated protobuf code."""
    folders = [root / base / package for base in ROOTS for package in PACKAGES]
    files = [file for folder in (*folders, root / "tests") for file in folder.rglob("*.py")]
    return [
        SourceFile(str(file.relative_to(root)), file.read_text(encoding="utf-8"))
        for file in sorted(files)
        if "_pb2" not in file.name
    ]
