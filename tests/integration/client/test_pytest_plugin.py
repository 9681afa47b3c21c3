"""The pytest plugin, in a user's project with its own pytest process."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.wire.certificates import CertificateDirectory
from dynamo_node.config.loader import load

CONFIG = """
cluster: {name: shop, id: local}
nodes: {a: {port: 7400}}
tables: {orders: {n: 1, r: 1, w: 1}}
"""
TESTS = """
import sys

import pytest


def test_the_plugin_imports_the_store_only_when_used():
    assert "dynamo" not in sys.modules


@pytest.mark.parametrize("repeat", range(2))
def test_each_test_has_an_empty_cluster_from_the_configured_file(dynamo_db, repeat):
    orders = dynamo_db.table("orders")
    assert not orders.get("a").found
    orders.put("a", 1)


@pytest.mark.dynamo(nodes=3)
@pytest.mark.asyncio
async def test_a_node_stops_and_starts(dynamo_cluster, dynamo_async_db):
    cart = dynamo_async_db.table("cart")
    await cart.put("a", 1)
    dynamo_cluster.stop("n2")
    assert (await cart.get("a")).value == 1
    dynamo_cluster.start("n2")
    assert (await cart.get("a", r=3)).value == 1


@pytest.mark.dynamo(config="missing.yml")
def test_a_missing_file(dynamo_url):
    raise AssertionError("the fixture should have failed")


@pytest.mark.dynamo(node=5)
def test_a_misspelled_option(dynamo_url):
    raise AssertionError("the fixture should have failed")
"""


@pytest.mark.slow
@pytest.mark.integration
def test_fixtures_in_a_users_project(tmp_path):
    (tmp_path / "tables.yml").write_text(CONFIG)
    (tmp_path / "pytest.ini").write_text(
        "[pytest]\ndynamo_config = tables.yml\nasyncio_default_fixture_loop_scope = function\n"
    )
    (tmp_path / "test_app.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-Werror", "--strict-markers", "--tb=short"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert "4 passed, 2 errors" in done.stdout, done.stdout + done.stderr
    assert "takes nodes, regions, config or shared, not node" in done.stdout
    assert "ConfigError: missing.yml" in done.stdout.replace(f"{tmp_path}/", "")


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize(
    "workers", [0, pytest.param(2, marks=pytest.mark.long)], ids=["serial", "xdist"]
)
def test_tests_on_a_shared_cluster_are_isolated(tmp_path, workers):
    support = Path(__file__).parents[2] / "support"
    (tmp_path / "pytest.ini").write_text(
        f"[pytest]\ndynamo_shared = true\npythonpath = {support}\n"
    )
    shutil.copy(support / "programs" / "shared_cluster_project.py", tmp_path / "test_app.py")
    users = shutil.copy(support / "programs" / "shared_cluster_users.yml", tmp_path)
    CertificateDirectory(tmp_path / "certs").initialize(load(Path(users)).nodes)
    command = [sys.executable, "-m", "pytest", "-q", "-Werror", "--strict-markers", "--tb=short"]
    command += ["-p", "dynamo_pytest", "-p", "xdist", f"-n{workers}", "--dist=each"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600
    )
    assert f"\n{26 * max(workers, 1)} passed in" in done.stdout, done.stdout + done.stderr
