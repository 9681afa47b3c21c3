"""Users and roles through the Python client and the `dynamo` command, over TLS."""

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import structlog
from clusters.secure_cluster import TIMEOUT_MS, SecureCluster, secure_cluster
from structlog.testing import capture_logs
from timing.polling import pause
from typer.testing import CliRunner

from dynamo.messages.kv import REPLICA_SCAN
from dynamo.messages.registry import parse
from dynamo.messages.security import POLICY_FETCH, WHO_AM_I
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo.wire.handshake import RELAY_READY
from dynamo.wire.tls import Credentials
from dynamo_client import (
    Database,
    InvalidRequest,
    PermissionDenied,
    RateLimited,
    Tls,
    Unauthenticated,
    backups,
    connect,
    sync,
)
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.api.servers import run_servers

pytestmark = pytest.mark.slow


def item_operations(db: Database, key: str) -> list[Callable[[], Awaitable[Any]]]:
    cart, ledger = db.table("cart"), db.strong("ledger")

    async def query(table: Any) -> list[Any]:
        return [entry async for entry in table.query(key)]

    return [
        lambda: cart.put(key, 1),
        lambda: cart.get(key),
        lambda: cart.get(key, blocking_repair=True),
        lambda: cart.touch(key, ttl="1h"),
        lambda: cart.get_and_touch(key, ttl="1h"),
        lambda: query(cart),
        lambda: cart.delete(key),
        lambda: db.session().table("cart").get(key),
        lambda: db.table("document").counter(key).add(1),
        lambda: ledger.put(key, 1),
        lambda: ledger.get(key),
        lambda: ledger.get_and_touch(key, ttl="1h"),
        lambda: query(ledger),
    ]


async def exchange(cluster: SecureCluster, tls: Tls, hello: Hello, message: Any) -> Any:
    """Send one message to n1; return the response, or the reason why the node hung up."""
    events: asyncio.Queue[Any] = asyncio.Queue()
    callbacks = Callbacks(
        lambda _: hello,
        lambda *_: None,
        lambda _, messages: [events.put_nowait(each) for each in messages] and None,
        lambda _, reason: events.put_nowait(reason),
    )
    async with LinkSet(callbacks, credentials=Credentials(tls)) as links, asyncio.timeout(15):
        link = await links.dial("127.0.0.1", cluster.config.node("n1").port)
        if hello.relay_to and (first := await events.get()) != (RELAY_READY,):
            return first
        link.send(message)
        event = await events.get()
    return event if isinstance(event, str) else parse(event)


async def test_grants_and_revocations_apply_to_every_operation(tmp_path: Path) -> None:
    async with secure_cluster(3) as cluster:
        key = await cluster.add_user("alice", ("write", "*", "eu/"))
        async with cluster.connect(key) as db, cluster.connect("alice") as by_certificate:
            for operation in item_operations(db, "eu/1"):
                await operation()
            forbidden = [
                lambda: anext(db.table("cart").scan()),
                lambda: backups.snapshot(db, tmp_path / "snapshot"),
                lambda: db.drop_table("cart"),
                db.repair,
                db.security.describe,
            ]
            for operation in item_operations(db, "us/1") + forbidden:
                with pytest.raises(PermissionDenied):
                    await operation()
            assert not (await cluster.root.strong("ledger").get("us/1")).found

            keys = [f"{region}/{number}" for number in range(8) for region in ("eu", "us")]
            for table in (db.table("session"), db.strong("ledger")):
                written = await table.batch_put([(each, 1) for each in keys])
                puts = [table.put(each, 2) for each in keys]
                gets = [table.get(each) for each in keys]
                for results in (
                    written,
                    await table.batch_get(keys),
                    await asyncio.gather(*puts, return_exceptions=True),
                    await asyncio.gather(*gets, return_exceptions=True),
                ):
                    assert not any(isinstance(each, Exception) for each in results[::2])
                    assert [type(each) is PermissionDenied for each in results] == [False, True] * 8

            await cluster.add_user("backup", ("read", "*", ""))
            async with cluster.connect("backup") as backup:
                await backups.snapshot(backup, tmp_path / "allowed")

            await cluster.root.create_table("orders")
            await db.require_table("orders")
            await db.table("orders").put("eu/1", "in a new table")

            watch = db.table("catalog").watch()
            await watch.begin()
            await cluster.root.table("catalog").put("us/1", "hidden")
            await cluster.root.table("catalog").put("eu/1", "visible")
            assert (await anext(watch)).value == "visible"
            next_change = asyncio.ensure_future(anext(watch))
            assert await cluster.root.security.revoke_key(key.id) == ()
            await cluster.root.table("catalog").put("eu/2", "too late")
            for operation in [lambda: next_change, *item_operations(db, "eu/1")]:
                with pytest.raises(Unauthenticated, match="revoked"):
                    await operation()

            await by_certificate.table("cart").get("eu/1")
            await cluster.root.security.drop_user("alice")
            with pytest.raises(Unauthenticated, match="not a user"):
                await by_certificate.table("cart").get("eu/1")


async def test_a_relay_keeps_the_identity_and_no_client_can_choose_one() -> None:
    async with secure_cluster(2) as cluster:
        key, root = await cluster.add_user("alice"), cluster.client_tls("root")
        alice, direct = cluster.client_tls("alice"), Hello("client", "a test", b"")
        for hello in (direct, direct._replace(relay_to="n2")):
            for tls, fields in (
                (alice, {}),
                (alice, {"relayed_user": "root"}),
                (cluster.ca_only, {"access_key": key.reveal()}),
            ):
                response = await exchange(cluster, tls, hello._replace(**fields), (WHO_AM_I, 1))
                assert response.result["user"] == "alice"
            posing = hello._replace(relayed_user="root")
            assert "no credentials" in str(
                await exchange(cluster, cluster.ca_only, posing, (WHO_AM_I, 1))
            )
            for message in ((POLICY_FETCH,), (REPLICA_SCAN, 1, 0, b"")):
                assert "not allowed" in await exchange(cluster, root, hello, message)


async def test_the_client_waits_out_a_rate_limit_until_its_deadline() -> None:
    async with secure_cluster() as cluster:
        key = await cluster.add_user("alice", ("write", "*", ""))
        await cluster.root.security.limit_user("alice", 100)
        async with cluster.connect(key) as db:
            cart, metrics = db.table("cart"), cluster.node("n1").metrics
            for operation in (lambda: cart.put("a", 1), lambda: cart.get("a")):
                before = metrics.requests_rate_limited
                while metrics.requests_rate_limited == before:
                    await cart.batch_put([(f"k{number}", 1) for number in range(60)])
                    await operation()
            await cluster.root.security.limit_user("alice", 1)
            await cart.batch_get([f"k{number}" for number in range(100)])
            for operation in (lambda: cart.put("b", 1), lambda: cart.get("a")):
                with pytest.raises(RateLimited) as raised:
                    await operation()
                assert raised.value.failure.retry_after_ms > TIMEOUT_MS
                assert raised.value.outcome == "not applied"
        assert not (await cluster.root.table("cart").get("b")).found


async def test_the_blocking_client(monkeypatch: pytest.MonkeyPatch) -> None:
    async with secure_cluster() as cluster:

        def use() -> None:
            with sync.connect(cluster.seeds, tls=cluster.tls, timeout_ms=TIMEOUT_MS) as root:
                root.security.create_role("shop")
                root.security.grant("shop", "write", "cart", prefix="eu/")
                root.security.create_user("alice", roles=["shop"])
                monkeypatch.setenv("DYNAMO_ACCESS_KEY", root.security.create_key("alice").reveal())
            with sync.connect(cluster.seeds, tls=cluster.ca_only, timeout_ms=TIMEOUT_MS) as db:
                cart = db.table("cart")
                cart.put("eu/1", "a book")
                assert cart.get("eu/1").value == "a book"
                for operation in (lambda: cart.get("us/1"), lambda: cart.put("us/1", 1)):
                    with pytest.raises(PermissionDenied):
                        operation()

        await asyncio.to_thread(use)
        with pytest.raises(InvalidRequest, match="only sent over TLS"):
            connect(cluster.seeds)


async def test_authorization_is_turned_on_node_by_node_and_survives_restarts(
    tmp_path: Path,
) -> None:
    cluster = SecureCluster(2, tmp_path)

    def configure(mode: Any) -> None:
        security = replace(cluster.config.security, authorization=mode)
        cluster.config = replace(cluster.config, security=security)

    async def roll(mode: str) -> None:
        configure(mode)
        for name in cluster.names:
            await cluster.stop(name)
            await cluster.start(name)
        async with asyncio.timeout(TIMEOUT_MS / 1000):
            while any("reason" in node for node in (await shop.status())["nodes"].values()):
                await pause()

    configure("disabled")
    async with cluster, cluster.connect("shop") as shop:
        cart = shop.table("cart")
        await cart.put("alice", "a book")
        await roll("permissive")
        async with cluster.connect("root") as cluster.root:
            assert (await cart.get("alice")).value == "a book"
            denials = await cluster.root.security.read_audit("n1", "denials")
            assert {entry.result for entry in denials} == {"would deny"}
            await cluster.add_user("shop", ("read", "cart", ""))
        await roll("required")
        assert (await cart.get("alice")).value == "a book"
        with pytest.raises(PermissionDenied):
            await cart.put("alice", "a pen")
        async with cluster.connect("root") as root:
            reports = await root.security.verify_audit()
            assert sum(report.entries for report in reports if report.log == "actions") == 8
            assert [report.problems for report in reports] == [[]] * 4


async def test_commands_say_when_they_have_no_effect() -> None:
    async with LocalCluster(1) as cluster:
        for line, note in [
            ("limit set --table cart 5000", ""),
            ("limit set --table crat 5000", "there is no table crat"),
            ("audit show", "n1 records no audit entries"),
            ("audit verify", "n1 records no audit entries"),
        ]:
            words = ["--seeds", cluster.seeds, "--timeout-ms", str(TIMEOUT_MS), *line.split()]
            result = await asyncio.to_thread(CliRunner().invoke, app, words)
            assert result.exit_code == 0, result.output
            assert note in result.stderr if note else not result.stderr


async def test_the_commands_and_that_a_secret_is_printed_only_once(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    request.addfinalizer(partial(structlog.configure, **structlog.get_config()))
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(0))
    outputs: list[str] = []

    async def dynamo(line: str, *, status: int = 0, key_file: Path | None = None) -> str:
        tls = cluster.ca_only if key_file else cluster.client_tls("root")
        words = ["--seeds", cluster.seeds, "--timeout-ms", str(TIMEOUT_MS)]
        words += ["--access-key-file", str(key_file)] if key_file else []
        result = await asyncio.to_thread(
            CliRunner().invoke, app, words + line.split(), env=tls.environment()
        )
        assert result.exit_code == status, result.output
        outputs.append(result.output)
        return result.output if status else result.stdout

    with capture_logs() as logs:
        async with secure_cluster(1, tmp_path / "data") as cluster:
            await dynamo("role create shop")
            await dynamo("role grant shop write cart --prefix eu/")
            await dynamo("user create alice --role shop")
            await dynamo("limit set --user alice 1000")
            key, file = await dynamo("user create-key alice"), tmp_path / "key"
            id, secret = key.strip().split(":")
            outputs.clear()
            file.write_text(key)
            await dynamo("put cart eu/1 book", key_file=file)
            assert "no read access" in await dynamo("get cart us/1", status=1, key_file=file)
            assert (await dynamo("user whoami", key_file=file)).split()[:2] == ["alice", "write"]
            assert f"alice shop {id}" in " ".join((await dynamo("user list")).split())
            assert "shop write cart eu/" in " ".join((await dynamo("role list")).split())
            assert json.loads(await dynamo("--json limit list"))["users"] == {"alice": 1000}
            assert "--user or --table" in await dynamo("limit remove", status=2)
            await dynamo(f"user drop {key}", status=2)
            await dynamo("--json status")
            await dynamo("status", status=2, key_file=Path(key.strip()))
            await dynamo(f"user revoke-key {key}")
            assert "revoked" in await dynamo("status", status=1, key_file=file)
            file.write_text(secret)
            assert "no `:`" in await dynamo("status", status=2, key_file=file)
            entries = json.loads(await dynamo("--json audit show"))["entries"]
            assert ("alice", "denied") in {(each["user"], each["result"]) for each in entries}
            assert len((await dynamo("audit show --log actions --last 2")).splitlines()) == 3

            anchors = await dynamo("audit verify")
            await dynamo(f"audit verify {anchors}")
            assert "not an anchor" in await dynamo("audit verify n1/actions/1/00", status=2)
            node = cluster.node("n1")
            entry = node.engine.get_meta("audit actions 3") or b""
            node.engine.put_meta("audit actions 3", entry.replace(b"write", b"admin"), None)
            assert "n1 actions: entry 3" in await dynamo("audit verify", status=1)

            parsed = await cluster.root.security.create_key("alice")
            async with cluster.connect(parsed) as db:
                hellos = [link.their_hello for link in node.links().values()]
                shown = [parsed, vars(db), hellos, node.core.policies.policy.facts]
    assert any(event["event"] == "audit" for event in logs)
    everything = f"{outputs} {logs} {shown} {parsed}"
    assert secret[4:] not in everything
    assert parsed.secret[4:] not in everything


async def test_metrics_need_a_certificate_or_a_key() -> None:
    async with secure_cluster() as cluster:
        key, me = await cluster.add_user("prometheus"), cluster.config.node("n1")

        async def get(path: str, tls: Tls, header: str = "") -> int:
            context = ssl.create_default_context(cafile=tls.ca)
            if tls.cert:
                context.load_cert_chain(tls.cert, tls.key)
            url = f"https://127.0.0.1:{me.metrics_port}{path}"
            headers = {"Authorization": header} if header else {}
            async with (
                aiohttp.ClientSession() as http,
                http.get(url, ssl=context, headers=headers) as response,
            ):
                return response.status

        async with run_servers(cluster.node("n1"), me):
            assert await get("/health", cluster.ca_only) == 200
            assert await get("/metrics", cluster.ca_only) == 401
            assert await get("/metrics", cluster.client_tls("scraper")) == 200
            assert await get("/metrics", cluster.ca_only, f"Bearer {key.reveal()}") == 200
            await cluster.root.security.revoke_key(key)
            assert await get("/metrics", cluster.ca_only, f"Bearer {key.reveal()}") == 401
