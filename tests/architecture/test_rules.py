"""The repository follows the architecture rules, and each rule detects violations."""

import re
from collections import defaultdict
from graphlib import TopologicalSorter
from pathlib import Path

import pytest
from cycles import ANNOTATION_IMPORTS, build_import_graph, find_cycle
from rules import (
    RULES,
    Rule,
    SourceFile,
    check_bench_layers,
    check_decompression,
    check_io_free_core,
    check_layers,
    check_lazy_generators,
    check_mocks,
    check_prints,
    check_protocol_gates,
    check_sleeps,
    check_swallowed_errors,
    check_test_imports,
    read_sources,
)

import dynamo

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def sources() -> list[SourceFile]:
    return read_sources(ROOT)


@pytest.mark.slow
def test_sources_include_packages_and_tests(sources: list[SourceFile]) -> None:
    modules = {source.module for source in sources}
    assert {
        "dynamo.model.types",
        "dynamo.config",
        "dynamo.toolkit.process.supervisor",
        "dynamo_shop.services.cart.logic",
    } <= modules
    assert any(source.is_test for source in sources)


@pytest.mark.slow
def test_repository_follows_the_rules() -> None:
    """Each syntax tree is freed at once, because garbage collections would scan them all."""
    sources = (SourceFile(each.path, each.text) for each in read_sources(ROOT))
    violations = [violation for source in sources for rule in RULES for violation in rule(source)]
    assert not violations, "\n" + "\n".join(violations)


VIOLATIONS: list[tuple[Rule, str, str]] = [
    (check_protocol_gates, "dynamo/wire/link.py", "from dynamo.protocol import PROTOCOL_16"),
    (check_protocol_gates, "dynamo/wire/link.py", "x < protocol.PROTOCOL_12"),
    (check_protocol_gates, "dynamo/wire/link.py", "link.version >= 13"),
    (check_protocol_gates, "dynamo/wire/link.py", "UPKEEP_PROTOCOL = 11"),
    (check_protocol_gates, "dynamo/wire/link.py", "filter_by_version(db, nodes, 11)"),
    (check_decompression, "dynamo/wire/rpc/encoding.py", "import zlib\nzlib.decompress(b'')"),
    (check_decompression, "dynamo/wire/rpc/encoding.py", "import gzip as g\ng.GzipFile(mode='rb')"),
    (check_decompression, "services/dynamo_shop/a.py", "from zipfile import ZipFile"),
    (check_decompression, "services/dynamo_shop/a.py", "from PIL import Image"),
    (check_layers, "dynamo/model/types.py", "import dynamo.ring"),
    (check_layers, "dynamo/model/types.py", "from dynamo import kernel"),
    (check_layers, "dynamo/ring/plan.py", "from dynamo.records import Record"),
    (check_layers, "dynamo/ring/plan.py", "from ..records.record import Record"),
    (check_layers, "dynamo/ring/__init__.py", "from ..messages import Put"),
    (check_layers, "dynamo/records/record.py", "from dynamo.messages.kv import Put"),
    (check_layers, "dynamo/coordination/get.py", "from dynamo.repair import Repair"),
    (check_layers, "dynamo/replica/store.py", "import dynamo.kernel.kernel"),
    (check_layers, "dynamo/kernel/kernel.py", "from dynamo.storage.wal.log import Log"),
    (check_layers, "dynamo/kernel/effects.py", "from dynamo.wire import frames"),
    (check_layers, "dynamo/wire/frames.py", "from dynamo.coordination import get"),
    (check_layers, "dynamo/storage/wal/log.py", "from dynamo.testing.cluster.disk import Disk"),
    (check_layers, "dynamo/testing/cluster/world.py", "import dynamo_node"),
    (check_layers, "dynamo/testing/cluster/world.py", "def f():\n    import dynamo_client"),
    (check_layers, "node/dynamo_node/runtime/daemon.py", "import dynamo_client"),
    (check_layers, "node/dynamo_node/runtime/daemon.py", "from dynamo.testing import world"),
    (check_layers, "client/dynamo_client/api.py", "from dynamo_node.config.loader import load"),
    (check_layers, "client/dynamo_client/api.py", "import dynamo_bench"),
    (
        check_layers,
        "bench/dynamo_bench/run.py",
        "from dynamo_node.local.supervisor import Supervisor",
    ),
    (
        check_layers,
        "bench/dynamo_bench/run.py",
        "from dynamo_client._cluster.connections import Link",
    ),
    (check_layers, "services/dynamo_shop/services/cart/logic.py", "from dynamo.ring import Ring"),
    (check_layers, "services/dynamo_shop/services/cart/logic.py", "import dynamo_node.cli"),
    (
        check_layers,
        "services/dynamo_shop/services/cart/logic.py",
        "from dynamo_client.table import Table",
    ),
    (check_layers, "services/dynamo_shop/services/cart/logic.py", "import dynamo_bench"),
    (check_layers, "protos/dynamo_protos/extra.py", "import dynamo.ring"),
    (check_layers, "dynamo/helpers.py", "x = 1"),
    (check_layers, "dynamo/wire/link.py", "import_module('dynamo_node')"),
    (check_layers, "dynamo/model/types.py", "from dynamo import helpers"),
    (check_bench_layers, "bench/dynamo_bench/harness/x.py", "import dynamo_bench.chaos.run"),
    (check_bench_layers, "bench/dynamo_bench/harness/x.py", "from dynamo_bench import chaos"),
    (check_bench_layers, "bench/dynamo_bench/shop/x.py", "from ..tuning.advice import advise"),
    (check_bench_layers, "bench/dynamo_bench/helpers.py", "x = 1"),
    (check_io_free_core, "dynamo/kernel/kernel.py", "import asyncio"),
    (check_io_free_core, "dynamo/kernel/kernel.py", "from time import monotonic"),
    (check_io_free_core, "dynamo/kernel/kernel.py", "def f():\n    import random"),
    (check_io_free_core, "dynamo/config.py", "import os.path"),
    (check_io_free_core, "dynamo/ring/plan.py", "from datetime import datetime"),
    (check_io_free_core, "dynamo/messages/kv.py", "import grpc.aio"),
    (check_io_free_core, "dynamo/replica/store.py", "import logging"),
    (check_io_free_core, "dynamo/model/types.py", "open('x')"),
    (check_io_free_core, "dynamo/model/types.py", "print('x')"),
    (check_sleeps, "node/dynamo_node/local/up.py", "import time\ntime.sleep(1)"),
    (check_sleeps, "tests/test_x.py", "from time import sleep\nsleep(1)"),
    (check_sleeps, "tests/test_x.py", "import asyncio\nasyncio.sleep(0.1)"),
    (check_swallowed_errors, "tests/test_x.py", "try:\n    f()\nexcept:\n    raise"),
    (check_swallowed_errors, "dynamo/model/types.py", "try:\n    f()\nexcept Exception:\n    pass"),
    (
        check_swallowed_errors,
        "dynamo/model/types.py",
        "try:\n    f()\nexcept (OSError, Exception):\n    ...",
    ),
    (
        check_swallowed_errors,
        "dynamo/model/types.py",
        "for x in y:\n try:\n  f()\n except Exception:\n  continue",
    ),
    (
        check_swallowed_errors,
        "dynamo/model/types.py",
        "with contextlib.suppress(Exception):\n    f()",
    ),
    (check_prints, "node/dynamo_node/local/up.py", "print('hello')"),
    (check_prints, "client/dynamo_client/_cluster/connections.py", "def f():\n    print('hello')"),
    (check_mocks, "tests/test_x.py", "from unittest.mock import Mock"),
    (check_mocks, "tests/test_x.py", "from unittest import mock"),
    (check_test_imports, "tests/test_x.py", "from test_y import KEY"),
    (check_test_imports, "tests/test_x.py", "import test_y"),
    (check_test_imports, "tests/test_x.py", "from tests.unit.test_y import KEY"),
    (
        check_lazy_generators,
        "dynamo/storage/wal/log.py",
        "rows = ((k, 0) for k in a), b",
    ),
    (
        check_lazy_generators,
        "dynamo/storage/wal/log.py",
        "next(islice((f(x) for x in a), 3, None))",
    ),
    (check_lazy_generators, "dynamo/storage/wal/log.py", "heapq.merge(a, (f(x) for x in b))"),
]

ALLOWED: list[tuple[Rule, str, str]] = [
    (check_protocol_gates, "dynamo/wire/link.py", "0 < protocol < V_REGIONS and count < 16"),
    (
        check_layers,
        "dynamo/ring/plan.py",
        "import dynamo.model.types\nfrom dynamo.ring.ring import Ring",
    ),
    (
        check_layers,
        "dynamo/kernel/kernel.py",
        "from dynamo.coordination import get\nimport dynamo.repair",
    ),
    (check_layers, "dynamo/kernel/effects.py", "from dynamo.kernel.kernel import Kernel"),
    (check_layers, "dynamo/storage/wal/log.py", "from dynamo.wire import codec\nimport lmdb"),
    (
        check_layers,
        "dynamo/testing/cluster/world.py",
        "import dynamo.kernel.kernel\nimport dynamo.storage",
    ),
    (
        check_layers,
        "node/dynamo_node/runtime/daemon.py",
        "import dynamo.kernel.kernel\nimport dynamo_protos.kv_pb2",
    ),
    (check_layers, "bench/dynamo_bench/run.py", "import dynamo.testing\nimport dynamo_client"),
    (
        check_layers,
        "services/dynamo_shop/services/cart/logic.py",
        "from dynamo_client.sync import connect",
    ),
    (
        check_layers,
        "services/dynamo_shop/services/cart/logic.py",
        "from dynamo_protos.shop import cart_pb2",
    ),
    (check_layers, "tests/unit/test_x.py", "import dynamo_node\nimport dynamo_client"),
    (
        check_io_free_core,
        "dynamo/ring/plan.py",
        "import mmh3\nfrom collections.abc import Iterable",
    ),
    (check_io_free_core, "dynamo/storage/wal/log.py", "import os\nopen('x')"),
    (check_io_free_core, "node/dynamo_node/runtime/daemon.py", "import asyncio"),
    (check_bench_layers, "bench/dynamo_bench/shop/x.py", "import dynamo_bench.harness.nodes"),
    (check_sleeps, "tests/test_x.py", "import asyncio\nasyncio.sleep(0)"),
    (check_swallowed_errors, "dynamo/model/types.py", "try:\n    f()\nexcept OSError:\n    pass"),
    (
        check_swallowed_errors,
        "dynamo/model/types.py",
        "try:\n    f()\nexcept Exception:\n    log()\n    raise",
    ),
    (check_prints, "client/dynamo_client/cli/__init__.py", "print('hello')"),
    (check_prints, "bench/dynamo_bench/run.py", "print('hello')"),
    (
        check_lazy_generators,
        "dynamo/storage/wal/log.py",
        "x = next((y for y in z), None)",
    ),
    (check_lazy_generators, "dynamo/storage/wal/log.py", "zip(a, [f(x) for x in b])"),
]


@pytest.mark.parametrize(("rule", "path", "code"), VIOLATIONS)
def test_violation_is_detected(rule: Rule, path: str, code: str) -> None:
    assert list(rule(SourceFile(path, code)))


@pytest.mark.parametrize(("rule", "path", "code"), ALLOWED)
def test_allowed_code_passes(rule: Rule, path: str, code: str) -> None:
    assert not list(rule(SourceFile(path, code)))


@pytest.mark.slow
def test_repository_has_no_import_cycle(sources: list[SourceFile]) -> None:
    cycle = find_cycle(sources, ANNOTATION_IMPORTS)
    assert not cycle, " imports ".join(cycle) + "; move what they share into a module of its own"


@pytest.mark.slow
def test_the_packages_of_dynamo_are_few_and_form_no_cycle(sources: list[SourceFile]) -> None:
    graph = defaultdict(set)
    for module, imported in build_import_graph(sources, with_annotations=True).items():
        if module.startswith("dynamo."):
            package = module.split(".")[1]
            graph[package] |= {n.split(".")[1] for n in imported if n.startswith("dynamo.")}
            graph[package].discard(package)
    TopologicalSorter(graph).prepare()
    packages = [each.parent.name for each in ROOT.glob("dynamo/*/__init__.py")]
    assert len(packages) <= 24
    assert set(packages) <= set(re.findall(r"\w+", dynamo.__doc__))


@pytest.mark.slow
def test_every_exempt_import_exists_for_annotations_only(sources: list[SourceFile]) -> None:
    graph = build_import_graph(sources, with_annotations=True)
    at_run_time = build_import_graph(sources, with_annotations=False)
    for importer, imported in ANNOTATION_IMPORTS:
        assert imported in graph[importer] - at_run_time[importer], (importer, imported)


@pytest.mark.parametrize(
    "code",
    [
        "import dynamo.a",
        "from dynamo import a",
        "from .a import x",
        "import_module('dynamo.a')",
        "def f():\n    from dynamo.a import x",
        "if TYPE_CHECKING:\n    from dynamo.a import X",
    ],
)
def test_import_cycle_is_detected(code: str) -> None:
    files = {"a": "from dynamo.b import y", "b": "import dynamo.c", "c": code}
    sources = [SourceFile(f"dynamo/{name}.py", text) for name, text in files.items()]
    assert set(find_cycle(sources)) == {"dynamo.a", "dynamo.b", "dynamo.c"}
    assert not find_cycle(sources, {("dynamo.c", "dynamo.a")})


def test_every_rule_has_a_violating_example() -> None:
    assert {rule.__name__ for rule, _, _ in VIOLATIONS} == {rule.__name__ for rule in RULES}
