"""The configuration with which `dynamo-shop up` starts its store."""

from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.config import builtin
from dynamo_node.config.loader import load
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.tools.local.plan import ShopLayout
from dynamo_shop.tools.local.store import write_store_config

pytestmark = pytest.mark.slow


def test_new_store_has_the_tables_and_keeps_them_on_another_port(tmp_path: Path) -> None:
    layout = ShopLayout(7900, tmp_path)
    layout.run.mkdir()
    founded = ClusterDirectory(layout.store).adopt(load(write_store_config(layout)))
    for spec in (spec for service in SERVICES.values() for spec in service.tables):
        table = founded.table(spec.name)
        expected = {"conflict_rule": spec.conflict_rule, "n": 3, "r": 2, "w": 2, **spec.fields}
        assert {name: getattr(table, name) for name in expected} == expected
    again = load(write_store_config(layout._replace(port=8900)))
    assert (again.tables, again.partitions) == (founded.tables, founded.partitions)
    plain = builtin(3, str(layout.store), 8400)
    samples = again.tables[: len(plain.tables)]
    assert replace(again, tables=samples, partitions=plain.partitions) == plain


def test_other_stores_keep_the_builtin_configuration(tmp_path: Path) -> None:
    layout = ShopLayout(7900, tmp_path)
    assert write_store_config(layout._replace(regions=("eu", "us", "ap"))) is None
    layout.store.mkdir()
    assert write_store_config(layout) is None
    ClusterDirectory(layout.store).adopt(builtin(3, str(layout.store), 7400))
    assert write_store_config(layout) is None
