"""Every setting of cluster.yml either rolls out under load, or stops the first node."""

import asyncio
import re
import shlex
import shutil
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import fields, is_dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import structlog
from drivers.doctor_checks import Doctor
from processes.cluster_process import until
from structlog.testing import capture_logs
from timing.polling import pause
from typer.testing import CliRunner

from dynamo.config import (
    ClusterConfig,
    ConfigError,
    Limits,
    NodeLimits,
    SecurityConfig,
    TableConfig,
    Timing,
    TlsConfig,
    builtin,
)
from dynamo.errors import DynamoError
from dynamo.limits import MIB, WAN
from dynamo.model.types import TableId
from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import Database, connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.config.loader import parse, render
from dynamo_node.runtime.changed_settings import LAST_START
from dynamo_node.runtime.directory import CannotStart

pytestmark = pytest.mark.integration

Changes = dict[str, Any]
"""New values by path. `nodes` stands for each node; a function maps the old value."""

CONFIG = replace(builtin(), partitions=16)
LARGER_VALUES = {"limits.value_bytes_max": 2 * MIB}


def double(section: str, kind: type) -> Changes:
    return {f"{section}.{field.name}": lambda old: 2 * old for field in fields(kind)}


ROLLING: dict[str, Changes] = {
    "raised": double("limits", Limits)
    | double("nodes.limits", NodeLimits)
    | double("timing", Timing),
    "lowered": {
        "limits.value_bytes_max": 100_000,
        "limits.record_bytes_max": 200_000,
        "limits.siblings_max": 5,
        "limits.operations_max": 16,
        "limits.retry_window_ms": 5000,
        "founding_limits": Limits(),
        "timing": WAN,
    },
    "node": {
        "name": "renamed",
        "nodes.address": "localhost",
        "nodes.listen_address": "127.0.0.1",
        "nodes.grpc_port": lambda _: reserve_port(),
        "nodes.metrics_port": lambda _: reserve_port(),
        "nodes.interval_ms": 10,
        "nodes.tracing": True,
        "nodes.shaping.delays_ms": {"n2": 1},
        "nodes.shaping.clients_ms": 1,
        "nodes.shaping.scatter_ms": 1,
        "nodes.shaping.lost_share": 0.001,
        "security.console.access": "disabled",
        "security.console.hosts": ("db.internal",),
        "security.plaintext_copies": True,
    },
    "port": {"nodes.port": lambda _: reserve_port()},
    "directory": {"nodes.data": lambda old: f"{old}-new", **LARGER_VALUES},
}
BY_COMMAND: Changes = {
    "nodes.host": lambda old: "db3" if old == "n3" else old,
    "nodes.zone": "a",
    "nodes.weight": 2,
    "nodes.region": "eu",
    "tables": lambda old: (
        replace(old[0], r=1, ttl="60m", sloppy=False, compression="zstd", siblings_max=9),
        *old[1:],
        TableConfig("added", TableId(20), conflict_rule="strong", codec="json"),
    ),
}
REFUSED = {
    "partitions": (32, "Get more partitions"),
    "founding_limits": (Limits(siblings_max=7), "Remove the setting"),
    "limits.key_bytes_max": (100, "stop all nodes"),
    "limits.sort_key_bytes_max": (100, "stop all nodes"),
    "limits.frame_bytes_max": (16 * MIB, "stop all nodes"),
    "nodes.durability": ("memory", "empty the node's directory"),
    "nodes.address": ("mistyped.invalid", "DNS record"),
    "hash": ("md5", "must be mmh3"),
}
SECURED: Changes = {
    "security.tls.mode": "required",
    "security.tls.client_certificates": "optional",
    "security.tls.directory": lambda old: shutil.copytree(old, f"{old}-new"),
    **{f"security.tls.{name}": lambda old: f"./{old}" for name in ("ca", "cert", "key")},
    "security.admins": ("root", "operator"),
}
TESTED_SEPARATELY = {
    "security.authorization": "test_security_is_turned_on_in_steps",
    "security.encryption_key_file": "test_security_is_turned_on_in_steps",
    "id": "test_the_data_of_another_node_or_cluster_is_refused",
    "nodes.name": "test_the_data_of_another_node_or_cluster_is_refused",
    "nodes.listen_port": "test_a_change_rolls_out",
    "nodes.workers": "the lifecycle test's change-workers",
}


def change(section: Any, changes: Changes) -> Any:
    if isinstance(section, tuple):
        return tuple(change(each, changes) for each in section)
    values, nested = {}, dict[str, Changes]()
    for path, new in changes.items():
        name, _, rest = path.partition(".")
        if rest:
            nested.setdefault(name, {})[rest] = new
        else:
            values[name] = new(getattr(section, name)) if callable(new) else new
    values |= {name: change(getattr(section, name), inner) for name, inner in nested.items()}
    return replace(section, **values)


def list_settings(section: Any, prefix: str = "") -> set[str]:
    found = set()
    for field in fields(section):
        value = section.nodes[0] if field.name == "nodes" else getattr(section, field.name)
        path = prefix + field.name
        found |= list_settings(value, f"{path}.") if is_dataclass(value) else {path}
    return found


@asynccontextmanager
async def under_load(cluster: LocalCluster, /, **options: Any) -> AsyncIterator[Database]:
    """Write and read tables of three kinds. One failed request fails the block."""

    async def send() -> None:
        for number in count():
            key = f"k{number % 20}"
            for table in db.table("session"), db.strong("ledger"):
                await table.put(key, number)
                assert (await table.get(key)).value == number
            await db.table("cart").put(f"k{number}", number)
            if is_over:
                return
            await pause()

    is_over = False
    async with connect(cluster.seeds, **options) as db, asyncio.TaskGroup() as group:
        await db.strong("ledger").put("first", 1)
        group.create_task(send())
        yield db
        is_over = True
        assert (await db.strong("ledger").get("first")).value == 1


async def roll(cluster: LocalCluster, db: Database, config: ClusterConfig) -> None:
    cluster.config = config
    for name in reversed(cluster.names):
        await cluster.stop(name)
        await cluster.start(name)
        async with asyncio.timeout(20):
            while db.view().addresses[name][1] != config.node(name).port:
                await pause()
            while {each["state"] for each in (await db.status())["nodes"].values()} != {"serving"}:
                await pause()


async def require_refusal(cluster: LocalCluster, changes: Changes, message: str) -> str:
    """The first node refuses the change, and starts again once that is undone."""

    async def start_changed() -> None:
        cluster.config = change(before, changes)
        await cluster.start("n3")

    before = cluster.config
    await cluster.stop("n3")
    with pytest.raises((CannotStart, ConfigError, DynamoError), match=message) as refusal:
        await start_changed()
    cluster.config = before
    await cluster.start("n3")
    return str(refusal.value)


def test_every_setting_has_a_case() -> None:
    cases = (*ROLLING.values(), BY_COMMAND, REFUSED, SECURED, TESTED_SEPARATELY)
    settings = list_settings(replace(CONFIG, security=SecurityConfig(TlsConfig())))
    assert settings - {path for case in cases for path in case} == set()


@pytest.mark.parametrize("case", ROLLING)
async def test_a_change_rolls_out(tmp_path: Path, case: str) -> None:
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, under_load(cluster) as db:
        config = change(cluster.config, ROLLING[case])
        nodes = tuple(replace(node, listen_port=node.port) for node in config.nodes)
        await roll(cluster, db, replace(config, nodes=nodes))
        async with connect(cluster.seeds, cluster=CONFIG.fingerprint()) as later:
            await later.table("session").put("large", bytes(config.limits.value_bytes_max - 10))
            assert later.view().limits == config.limits


@pytest.mark.parametrize("path", BY_COMMAND)
async def test_an_edited_layout_is_refused_until_its_commands_have_run(
    tmp_path: Path, path: str
) -> None:
    changes = {path: BY_COMMAND[path]}
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        refusal = await require_refusal(cluster, changes, path.replace(".", ".n3."))
        for command in dict.fromkeys(re.findall("`dynamo (.*?)`", refusal)):
            words = ["--seeds", cluster.seeds, *shlex.split(command)]
            with capture_logs():
                result = await asyncio.to_thread(CliRunner().invoke, app, words)
            assert result.exit_code == 0, result.output
        await roll(cluster, db, change(cluster.config, changes))


async def test_an_outdated_layout_and_an_edit_that_the_cluster_has_are_accepted(
    tmp_path: Path,
) -> None:
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await require_refusal(cluster, {"tables.conflict_rule": "lww"}, "cart.conflict_rule: ")
        await db.drop_table("catalog")
        await db.alter_table("cart", siblings_max=9)
        await cluster.stop("n3")
        await db.alter_table("cart", ttl="1h")
        cart, _, *others = CONFIG.tables
        cluster.config = replace(cluster.config, tables=(replace(cart, ttl="60m"), *others))
        await cluster.start("n3")
        assert "session" in await db.tables()


@pytest.mark.parametrize("stopped", [["n3"], ["n2", "n3"], ["n1", "n2", "n3"]])
async def test_an_edited_layout_does_not_prolong_an_outage_or_stop_an_upgrade(
    tmp_path: Path, stopped: list[str]
) -> None:
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster:
        before = cluster.node("n1").core.topology
        for name in stopped:
            await cluster.stop(name)
        if stopped == ["n3"]:
            (tmp_path / "n3" / LAST_START).unlink()  # as an earlier release leaves it
        cluster.config = change(cluster.config, BY_COMMAND)
        structlog.reset_defaults()
        with capture_logs() as logs:
            for name in stopped:
                await cluster.start(name)
        after = cluster.node("n3").core.topology
    assert (after.ring.members, after.schema) == (before.ring.members, before.schema)
    for command in "member", "table", "region":
        assert sum(f"use `dynamo {command}`" in each["event"] for each in logs) == len(stopped)


async def test_the_first_node_refuses_an_unsafe_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def resolve(host: str, *arguments: Any, **options: Any) -> Any:
        if host.endswith(".invalid"):
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return socket.getaddrinfo(host, *arguments, **options)

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolve)
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, under_load(cluster):
        for path, (value, procedure) in REFUSED.items():
            setting = path.removeprefix("nodes.")
            await require_refusal(cluster, {path: value}, f"{setting}: .*{procedure}")


async def test_unsynced_writes_need_a_cluster_without_strong_tables(tmp_path: Path) -> None:
    changes = {"nodes.durability": "interval"}
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await require_refusal(cluster, changes, "durability: .* table ledger.*first drop")
        await db.table("session").put("key", 1)
        await db.drop_table("ledger")
        await until(lambda: not cluster.node("n3").core.config.table("ledger"), "n3 drops it", 20)
        await roll(cluster, db, change(cluster.config, changes))
        assert (await db.table("session").get("key")).value == 1


async def test_a_full_stop_lowers_any_limit_and_keeps_the_fingerprint(tmp_path: Path) -> None:
    small = Limits(100, 100, 1000, record_bytes_max=70_000, frame_bytes_max=140_000)
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, under_load(cluster):
        pass
    cluster.config = replace(cluster.config, limits=small)
    async with cluster, under_load(cluster, cluster=CONFIG.fingerprint()) as db:
        assert db.view().limits == small
        of_workers = parse(render(cluster.node("n1").config))
    assert (of_workers.limits, of_workers.fingerprint()) == (small, CONFIG.fingerprint())


async def test_security_is_turned_on_in_steps(tmp_path: Path) -> None:
    cluster = LocalCluster(path=tmp_path, config=CONFIG, secure=True)
    other = LocalCluster(config=CONFIG, secure=True)
    secure = replace(cluster.config.security, authorization="disabled")
    cluster.config = replace(cluster.config, security=SecurityConfig())
    async with cluster:
        async with under_load(cluster) as db:
            await require_refusal(cluster, {"security.tls": secure.tls}, "security.tls: .*optional")
            optional = change(secure, {"tls.mode": "optional"})
            await roll(cluster, db, replace(cluster.config, security=optional))
        async with under_load(cluster, tls=cluster.tls) as db:
            await roll(cluster, db, change(cluster.config, SECURED))
            for path, value, procedure in (
                ("security.tls", None, "mode: optional"),
                ("security.tls", other.config.security.tls, "add the new one"),
                ("security.authorization", "required", "`permissive`"),
                ("security.encryption_key_file", "", ""),
            ):
                await require_refusal(cluster, {path: value}, f"{path}.*{procedure}")
            for mode in "permissive", "required":
                await roll(cluster, db, change(cluster.config, {"security.authorization": mode}))


async def test_an_unfinished_rollout_is_reported_and_can_be_undone(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, under_load(cluster) as db:
        before, doctor = cluster.config, Doctor(cluster.seeds)
        async with doctor.turns_red("limits", "key_bytes_max`: 1024 on n1, n2; 2000 on n3"):
            cluster.config = change(before, {"limits.key_bytes_max": 2000})
            await cluster.stop("n3")
            (tmp_path / "n3" / LAST_START).write_bytes(b"\xff damaged")
            await cluster.start("n3")
        await roll(cluster, db, before)
        await doctor.until_quiet("limits", "differ")
