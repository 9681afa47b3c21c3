"""The repository keeps the rules of the house, and each rule is able to fail."""

from pathlib import Path

import pytest
from rules import (
    RULES,
    Rule,
    Source,
    floors,
    no_lazy_expressions,
    no_mocks,
    no_printing,
    no_sleeping,
    no_swallowing,
    pure_core,
    repository_sources,
)

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def sources() -> list[Source]:
    return repository_sources(ROOT)


def test_the_rules_see_the_repository(sources: list[Source]) -> None:
    modules = {source.module for source in sources}
    assert {
        "dynamo.model.types",
        "dynamo.config",
        "dynamo.process.supervisor",
        "dynamo_shop.cart.logic",
    } <= modules
    assert any(source.is_test for source in sources)


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_the_repository_keeps(rule: Rule, sources: list[Source]) -> None:
    complaints = [complaint for source in sources for complaint in rule(source)]
    assert not complaints, "\n" + "\n".join(complaints)


BAD: list[tuple[Rule, str, str]] = [
    (floors, "dynamo/model/types.py", "import dynamo.ring"),
    (floors, "dynamo/model/types.py", "from dynamo import kernel"),
    (floors, "dynamo/ring/plan.py", "from dynamo.records import Record"),
    (floors, "dynamo/ring/plan.py", "from ..siblings.record import Record"),
    (floors, "dynamo/ring/__init__.py", "from ..messages import Put"),
    (floors, "dynamo/records/record.py", "from dynamo.messages.kv import Put"),
    (floors, "dynamo/coordination/get.py", "from dynamo.repair import Repair"),
    (floors, "dynamo/replica/store.py", "import dynamo.kernel.kernel"),
    (floors, "dynamo/kernel/kernel.py", "from dynamo.storage.wal.log import Log"),
    (floors, "dynamo/kernel_effects.py", "from dynamo.wire import frames"),
    (floors, "dynamo/wire/frames.py", "from dynamo.coordination import get"),
    (floors, "dynamo/storage/wal/log.py", "from dynamo.testing.cluster.disk import Disk"),
    (floors, "dynamo/testing/cluster/world.py", "import dynamo_node"),
    (floors, "dynamo/testing/cluster/world.py", "def f():\n    import dynamo_client"),
    (floors, "node/dynamo_node/runtime/daemon.py", "import dynamo_client"),
    (floors, "node/dynamo_node/runtime/daemon.py", "from dynamo.testing import world"),
    (floors, "client/dynamo_client/api.py", "from dynamo_node.config.loader import load"),
    (floors, "client/dynamo_client/api.py", "import dynamo_bench"),
    (floors, "bench/dynamo_bench/run.py", "from dynamo_node.local.supervisor import Supervisor"),
    (floors, "bench/dynamo_bench/run.py", "from dynamo_client._cluster.connections import Link"),
    (floors, "services/dynamo_shop/cart/logic.py", "from dynamo.ring import Ring"),
    (floors, "services/dynamo_shop/cart/logic.py", "import dynamo_node.cli"),
    (floors, "services/dynamo_shop/cart/logic.py", "from dynamo_client.table import Table"),
    (floors, "services/dynamo_shop/cart/logic.py", "import dynamo_bench"),
    (floors, "protos/dynamo_protos/extra.py", "import dynamo.ring"),
    (floors, "dynamo/helpers.py", "x = 1"),
    (floors, "dynamo/model/types.py", "from dynamo import helpers"),
    (pure_core, "dynamo/kernel/kernel.py", "import asyncio"),
    (pure_core, "dynamo/kernel/kernel.py", "from time import monotonic"),
    (pure_core, "dynamo/kernel/kernel.py", "def f():\n    import random"),
    (pure_core, "dynamo/config.py", "import os.path"),
    (pure_core, "dynamo/ring/plan.py", "from datetime import datetime"),
    (pure_core, "dynamo/messages/kv.py", "import grpc.aio"),
    (pure_core, "dynamo/replica/store.py", "import logging"),
    (pure_core, "dynamo/model/types.py", "open('x')"),
    (pure_core, "dynamo/model/types.py", "print('x')"),
    (no_sleeping, "node/dynamo_node/local/up.py", "import time\ntime.sleep(1)"),
    (no_sleeping, "tests/test_x.py", "from time import sleep\nsleep(1)"),
    (no_sleeping, "tests/test_x.py", "import asyncio\nasyncio.sleep(0.1)"),
    (no_swallowing, "tests/test_x.py", "try:\n    f()\nexcept:\n    raise"),
    (no_swallowing, "dynamo/model/types.py", "try:\n    f()\nexcept Exception:\n    pass"),
    (
        no_swallowing,
        "dynamo/model/types.py",
        "try:\n    f()\nexcept (OSError, Exception):\n    ...",
    ),
    (
        no_swallowing,
        "dynamo/model/types.py",
        "for x in y:\n try:\n  f()\n except Exception:\n  continue",
    ),
    (no_swallowing, "dynamo/model/types.py", "with contextlib.suppress(Exception):\n    f()"),
    (no_printing, "node/dynamo_node/local/up.py", "print('hello')"),
    (no_printing, "client/dynamo_client/_cluster/connections.py", "def f():\n    print('hello')"),
    (no_mocks, "tests/test_x.py", "from unittest.mock import Mock"),
    (no_mocks, "tests/test_x.py", "from unittest import mock"),
    (
        no_lazy_expressions,
        "dynamo/storage/wal/log.py",
        "rows = ((k, 0) for k in a), b",
    ),
    (no_lazy_expressions, "dynamo/storage/wal/log.py", "next(islice((f(x) for x in a), 3, None))"),
    (no_lazy_expressions, "dynamo/storage/wal/log.py", "heapq.merge(a, (f(x) for x in b))"),
]

GOOD: list[tuple[Rule, str, str]] = [
    (floors, "dynamo/ring/plan.py", "import dynamo.model.types\nfrom dynamo.ring.ring import Ring"),
    (
        floors,
        "dynamo/kernel/kernel.py",
        "from dynamo.coordination import get\nimport dynamo.repair",
    ),
    (floors, "dynamo/kernel_effects.py", "from dynamo.kernel.kernel import Kernel"),
    (floors, "dynamo/storage/wal/log.py", "from dynamo.wire import codec\nimport lmdb"),
    (
        floors,
        "dynamo/testing/cluster/world.py",
        "import dynamo.kernel.kernel\nimport dynamo.storage",
    ),
    (
        floors,
        "node/dynamo_node/runtime/daemon.py",
        "import dynamo.kernel.kernel\nimport dynamo_protos.kv_pb2",
    ),
    (floors, "bench/dynamo_bench/run.py", "import dynamo.testing\nimport dynamo_client"),
    (floors, "services/dynamo_shop/cart/logic.py", "from dynamo_client.sync import connect"),
    (floors, "services/dynamo_shop/cart/logic.py", "from dynamo_protos.shop import cart_pb2"),
    (floors, "tests/unit/test_x.py", "import dynamo_node\nimport dynamo_client"),
    (pure_core, "dynamo/ring/plan.py", "import mmh3\nfrom collections.abc import Iterable"),
    (pure_core, "dynamo/storage/wal/log.py", "import os\nopen('x')"),
    (pure_core, "node/dynamo_node/runtime/daemon.py", "import asyncio"),
    (no_sleeping, "tests/test_x.py", "import asyncio\nasyncio.sleep(0)"),
    (no_swallowing, "dynamo/model/types.py", "try:\n    f()\nexcept OSError:\n    pass"),
    (
        no_swallowing,
        "dynamo/model/types.py",
        "try:\n    f()\nexcept Exception:\n    log()\n    raise",
    ),
    (no_printing, "client/dynamo_client/cli/__init__.py", "print('hello')"),
    (no_printing, "bench/dynamo_bench/run.py", "print('hello')"),
    (
        no_lazy_expressions,
        "dynamo/storage/wal/log.py",
        "x = next((y for y in z), None)",
    ),
    (no_lazy_expressions, "dynamo/storage/wal/log.py", "zip(a, [f(x) for x in b])"),
]


@pytest.mark.parametrize(("rule", "path", "code"), BAD)
def test_a_breach_is_seen(rule: Rule, path: str, code: str) -> None:
    assert list(rule(Source(path, code)))


@pytest.mark.parametrize(("rule", "path", "code"), GOOD)
def test_what_is_allowed_passes(rule: Rule, path: str, code: str) -> None:
    assert not list(rule(Source(path, code)))


def test_every_rule_has_a_breach_to_see() -> None:
    assert {rule.__name__ for rule, _, _ in BAD} == {rule.__name__ for rule in RULES}
