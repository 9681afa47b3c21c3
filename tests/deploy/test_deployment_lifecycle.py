"""Each deployment's own start command, through a cluster's life, with ever new IP addresses."""

import json
import os
import re
import shlex
import shutil
import signal
from functools import partial
from pathlib import Path

import pytest
from chart_values import PLAINTEXT
from containers import UID, Container, Engine, eventually
from deploy_files import ROOT, needs, render_chart
from orchestrators import (
    Compose,
    Kubernetes,
    Orchestrator,
    Systemd,
    client_of,
    until_members,
    use_items,
)
from processes.cluster_process import until
from stage.guide import read_block

pytestmark = needs("helm", "docker-compose", "curl", "ip", "setpriv", "unshare")

TABLES = {"tables": {"cart": {"n": 3}}}
PLAIN = TABLES | PLAINTEXT
COLLECTOR = """
import http.server

class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()

http.server.HTTPServer(("", 4318), Handler).serve_forever()
"""
BUCKET = """
import http.server, sys
sys.path.insert(0, sys.argv[1])
from fakes.s3 import FakeS3

bucket = FakeS3()

class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    do_GET = do_PUT = do_DELETE = lambda self: bucket.serve(self)

http.server.ThreadingHTTPServer(("", 9000), Handler).serve_forever()
"""
AWS = {
    "AWS_ENDPOINT_URL": "http://s3:9000",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "AWS_EC2_METADATA_DISABLED": "true",
}
TRACED_CLIENT = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, sampling
from dynamo_client.sync import connect

trace.set_tracer_provider(TracerProvider(sampling.ALWAYS_ON))
with connect("n1:7400", tracing=True, timeout_ms=10_000) as db:
    db.table("cart").put("traced", 1)
"""


async def live_through_everything(site: Orchestrator) -> None:
    engine, names = site.engine, [site.name(index) for index in range(3)]
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")

    for name in names:  # Everything restarts at once, and no address survives.
        assert await engine.remove(name) == 0
    for name in names:
        site.start(name)
    await until_members(site, 3)
    await use_items(site, "read")

    for name in names:  # In the end no original disk is left.
        await engine.remove(name, signal.SIGKILL)
        shutil.rmtree(engine.volume(name))
        site.start(name)
        await until_members(site, 3)
        assert "rebuilding missing partitions" in "".join(engine.containers[name].log)
    await use_items(site, "read")

    for replicas in (5, 3, 4):
        await site.scale(replicas)
        await until_members(site, replicas)
        await use_items(site, "read")


async def create_secrets(engine: Engine) -> dict[str, Path]:
    """Follow the deployment guide; lay each Secret out as the kubelet does."""
    guide = (ROOT / "docs/reference/deployment.md").read_text().partition("### Secrets")[2]
    work = engine.volume("work")
    operator = engine.create("operator", {"/var/lib/work": work}, directory="/var/lib/work")
    for command in re.findall(r"^dynamo-node .*", guide, re.MULTILINE):
        await operator.check(*shlex.split(command.replace("NAMESPACE", "shop")))
    secrets = {}
    for name, options in re.findall(r"^kubectl create secret generic (\S+) (.*)", guide, re.M):
        secrets[name] = directory = engine.root / name
        (directory / "..data").mkdir(parents=True)
        for key, file in re.findall(r"--from-file=(?:(\S+)=)?(\S+)", options):
            link = directory / (key or Path(file).name)
            link.symlink_to(f"..data/{link.name}")
            link.write_bytes((work / file).read_bytes())
            os.chown(link, 0, UID)
            link.chmod(0o440)
    return secrets


async def check_security(site: Orchestrator) -> None:
    """A client without a certificate is refused, and no value is readable on a disk."""
    ca = f"--tls-ca={site.client_env['DYNAMO_TLS_CA']}"
    stranger = site.engine.create("stranger", site.client_mounts, {"DYNAMO_SEEDS": site.seeds})
    for options, problem in (((), "TLS"), ((ca,), "unauthenticated")):
        status, out = await stranger.run("dynamo", "--json", *options, "get", "cart", "key 1")
        assert status == 1
        assert problem in out
    assert not any(b"canary" in file.read_bytes() for file in list_files(site))


def list_files(site: Orchestrator) -> list[Path]:
    return [file for file in site.engine.volume(site.name(0)).rglob("*") if file.is_file()]


async def check_strangers_are_refused(site: Orchestrator) -> None:
    stranger = site.engine.create("stranger", site.client_mounts, {"DYNAMO_SEEDS": site.seeds})
    for options in ((), (f"--tls-ca={site.client_env['DYNAMO_TLS_CA']}",)):
        assert await stranger.run("dynamo", *options, "get", "cart", "key 1") == (1, "")


async def test_the_chart_creates_its_certificates(engine: Engine) -> None:
    site = Kubernetes(engine, {"authorization": "required"}, {})
    await site.scale(3)
    await until_members(site, 3)
    await engine.containers["dynamo-0"].check("dynamo", "table", "create", "cart", "pr=0")
    await use_items(site, "write")
    await check_strangers_are_refused(site)

    shutil.rmtree(engine.volume("secrets") / "dynamo-tls-root")
    await site.scale(3)  # Its hooks connect with a new certificate from the same CA.
    assert (await site.run_pre_stop("dynamo-1"))[0] == 0


async def test_a_plaintext_release_moves_to_tls_with_its_hooks(engine: Engine) -> None:
    site = Kubernetes(engine, PLAIN, {})
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")
    with pytest.raises(AssertionError, match=r"set tls\.mode to optional or disabled"):
        await site.run_hook(render_chart(TABLES))
    for mode in ("optional", "required"):
        site.values = TABLES | {"tls": {"mode": mode}}
        await site.scale(3)
        for name in map(site.name, range(3)):
            assert await engine.remove(name) == 0
            site.start(name)
            await eventually(partial(site.is_ready, name), f"{name} is ready")
        await engine.remove("client")
        await use_items(site, "read")
    await check_strangers_are_refused(site)


async def test_helm_chart(engine: Engine) -> None:
    site = Kubernetes(engine, PLAIN, {})
    await live_through_everything(site)
    assert any(b"canary" in file.read_bytes() for file in list_files(site))
    ring = await engine.containers["client"].check("dynamo", "ring")
    assert all(f"zone-{number}" in ring for number in range(3))


async def test_helm_chart_with_security(engine: Engine) -> None:
    values = {
        "tls": {"secretName": "dynamo-node", "adminSecretName": "dynamo-root"},
        "authorization": "required",
        "encryption": {"secretName": "dynamo-keys"},
    }
    site = Kubernetes(engine, TABLES | values, await create_secrets(engine))
    await live_through_everything(site)
    await check_security(site)


async def test_a_pod_waits_until_it_is_safe_to_stop(engine: Engine) -> None:
    values = {
        "tls": {"secretName": "dynamo-node", "adminSecretName": "dynamo-root"},
        "authorization": "required",
        "safeStopWaitSeconds": 5,
    }
    site = Kubernetes(engine, TABLES | values, await create_secrets(engine))
    await site.scale(3)
    await until_members(site, 3)
    await engine.remove("dynamo-2")
    status, output = await site.run_pre_stop("dynamo-1")
    assert (status, "dynamo-2 (no response)" in output) == (1, True), output
    site.start("dynamo-2")

    async def may_stop() -> bool:
        return (await site.run_pre_stop("dynamo-1"))[0] == 0

    await eventually(may_stop, "dynamo-1 may stop")


async def test_only_a_repair_may_upgrade_while_a_pod_is_down(engine: Engine) -> None:
    site = Kubernetes(engine, TABLES, {})
    await site.scale(3)
    await until_members(site, 3)
    await site.run_hook(render_chart(TABLES))
    await engine.remove("dynamo-2")
    with pytest.raises(AssertionError, match=r"dynamo-2 \(no response\)"):
        await site.run_hook(render_chart(TABLES))
    await site.run_hook(render_chart(TABLES | {"repairRevision": 1}))


async def test_helm_chart_without_tables_for_an_existing_cluster(engine: Engine) -> None:
    site = Kubernetes(engine, {}, {})
    await site.scale(3)
    await until_members(site, 3)
    await client_of(site).check("dynamo", "table", "create", "cart")
    await use_items(site, "write")
    site.values = {"cluster": {"existing": True}}
    await site.scale(4)
    await until_members(site, 4)
    await use_items(site, "read")

    names = [site.name(index) for index in range(4)]
    for name in names:
        await engine.remove(name)
        shutil.rmtree(engine.volume(name))
    for name in names:
        site.start(name)
    logs = [engine.containers[name].log for name in names]
    await until(lambda: all("no running node" in "".join(log) for log in logs), "all wait")


async def test_helm_refuses_to_scale_below_the_replication_factor(engine: Engine) -> None:
    site = Kubernetes(engine, TABLES, {})
    await site.scale(3)
    await until_members(site, 3)
    with pytest.raises(AssertionError, match="fewer than the 3 that a table's N needs"):
        await site.scale(2)
    await until_members(site, 3)


async def test_compose(engine: Engine) -> None:
    site = Compose(engine, "compose.yml")
    collector = engine.create("collector")  # a fake that logs each request
    collector.start(["python", "-c", COLLECTOR])
    await live_through_everything(site)
    await client_of(site).check("curl", "-fsL", "-H", "Host: localhost", "http://n1:7600/console")
    assert collector.log == []
    await client_of(site).check("python", "-c", TRACED_CLIENT)
    await until(lambda: "POST /v1/traces" in "".join(collector.log), "a node exports spans")


async def test_compose_with_security(engine: Engine) -> None:
    site = Compose(engine, "compose.yml", "secure/compose.yml")
    await live_through_everything(site)
    await check_security(site)


async def test_systemd_unit(engine: Engine) -> None:
    await live_through_everything(Systemd(engine))


async def test_the_unit_starts_with_the_guides_file_and_certificates(engine: Engine) -> None:
    site = Systemd(engine)
    site.config.write_text(read_block("Write cluster.yml", "yaml"))
    site.environment, site.client_mounts = {}, {"/etc/dynamo": site.config.parent}
    operator = engine.create("operator", site.client_mounts, directory="/etc/dynamo")
    variables = await operator.check("sh", "-ec", read_block("Create the certificates") + "env")
    site.client_env = dict(re.findall(r"(?m)^(DYNAMO_TLS_\w+)=(.*)", variables))
    for name in map(site.name, range(3)):
        site.start(name)
    await until_members(site, 3)
    await use_items(site, "write")
    await check_strangers_are_refused(site)


async def test_up_passes_the_consent_on_to_its_nodes_and_workers(engine: Engine) -> None:
    nodes = {"n1": {"port": 7400, "listen_address": "0.0.0.0", "workers": 2}}
    config = {"cluster": {"name": "up", "id": "local"}, "nodes": nodes, "tables": {}}
    (engine.volume("n1") / "cluster.yml").write_text(json.dumps(config))
    host = engine.create("n1", {"/var/lib/n1": engine.volume("n1")}, directory="/var/lib/n1")
    command = ["dynamo-node", "up", "--config=cluster.yml"]
    assert (await host.run(*command))[0] == 2
    assert "--allow-unauthenticated" in "".join(host.log)
    host.start([*command, "--allow-unauthenticated"])
    client = engine.create("client", env={"DYNAMO_SEEDS": "n1:7401"})
    await eventually(partial(client.succeeds, "dynamo", "status"), "the second worker serves")


async def restart_with_two_workers(site: Orchestrator, replicas: int) -> None:
    """One signal stops a node's workers, one start brings them back, and they upgrade as one."""
    await site.scale(replicas)
    await until_members(site, replicas, workers=2)
    await use_items(site, "write")
    name = site.name(0)
    pids = [int(file.read_text()) for file in list_files(site) if file.name == "node.pid"]
    assert await site.engine.remove(name) == 0
    assert [*map(Path.exists, (Path(f"/proc/{pid}") for pid in pids))] == [False, False]
    site.start(name)
    await until_members(site, replicas, workers=2)
    upgrade = await client_of(site).check(
        "dynamo", "--timeout-ms=10000", "--json", "upgrade", "status"
    )
    assert json.loads(upgrade)["nodes"].keys() == {*map(site.name, range(replicas))}
    await use_items(site, "read")


async def test_one_unit_runs_all_workers_of_a_node(engine: Engine) -> None:
    await restart_with_two_workers(Systemd(engine, workers=2), 3)


async def test_one_pod_runs_all_workers_of_a_node_and_leaves_with_them(engine: Engine) -> None:
    values = {
        "cluster": {"partitions": 16},
        "tables": {"cart": {"n": 1, "r": 1, "w": 1}},
        "nodeDefaults": {"workers": 2},
    }
    site = Kubernetes(engine, values, {})
    await restart_with_two_workers(site, 2)
    await site.scale(1)
    await until_members(site, 1, workers=2)
    await use_items(site, "read")


async def test_helm_chart_on_ipv6_only_pods(engine: Engine) -> None:
    engine.uses_ipv6 = True
    site = Kubernetes(engine, TABLES, {})
    for replicas, action in ((3, "write"), (4, "read"), (3, "read")):
        await site.scale(replicas)
        await until_members(site, replicas)
        await use_items(site, action)


async def test_pods_that_may_share_a_host_tell_the_ring(engine: Engine) -> None:
    site = Kubernetes(engine, TABLES | {"placement": {"onePodPerHost": False}}, {})
    for replicas in (4, 5):
        await site.scale(replicas)
        await until_members(site, replicas)
    ring = json.loads(await client_of(site).check("dynamo", "--json", "ring"))
    assert [member["host"] for member in ring["members"]] == [f"worker-{n % 3}" for n in range(5)]


async def test_the_hook_passes_before_the_first_install_but_not_while_the_cluster_is_down(
    engine: Engine,
) -> None:
    """Argo CD runs the hook before every sync."""
    site = Kubernetes(engine, TABLES, {})
    objects = render_chart(TABLES)
    await site.run_hook(objects)
    engine.create("service", names=[site.seeds.split(":")[0]])
    with pytest.raises(AssertionError, match="cannot list the members"):
        await site.run_hook(objects)


async def check_archiver(archiver: Container, location: str, *options: str) -> None:
    """It makes a time restorable, and stops cleanly."""

    async def is_restorable() -> bool:
        assert archiver.processes[0].status is None, archiver.log
        return "restorable" in (await archiver.run("dynamo", "backup", "list", location))[1]

    await eventually(is_restorable, "a time is restorable")
    await archiver.check("dynamo", "backup", "verify", location, *options)
    await check_stops(archiver)


async def check_gateway(gateway: Container, scheme: str = "http") -> None:
    async def is_healthy() -> bool:
        assert gateway.processes[0].status is None, gateway.log
        return await gateway.succeeds("curl", "-fsk", f"{scheme}://127.0.0.1:8000/health")

    await eventually(is_healthy, "the gateway is healthy")
    await check_stops(gateway)


async def check_stops(container: Container) -> None:
    container.processes[0].signal(signal.SIGTERM)
    assert await container.processes[0].wait() == 0, container.log


@pytest.mark.parametrize("region", ["", "eu"])
async def test_the_charts_archiver_and_gateway_start(engine: Engine, region: str) -> None:
    values = {
        "tls": {"secretName": "dynamo-node", "adminSecretName": "dynamo-root"},
        "authorization": "required",
        "encryption": {"secretName": "dynamo-keys"},
        "backup": {"location": "s3://bucket/cluster", "keySecretName": "dynamo-keys"},
        "dynamodb": {
            "enabled": True,
            "httpsSecretName": "dynamo-node",
            "backups": {"location": "s3://bucket/gateway", "keySecretName": "dynamo-keys"},
            "allowBuckets": ["bucket/exports"],
        },
    }
    if region:
        own = {"name": region, "release": "dynamo", "domain": "shop.svc.cluster.local"}
        values |= {
            "region": region,
            "regions": [own | {"replicas": 3}],
            "cluster": {"id": "a" * 32},
        }
    site = Kubernetes(engine, TABLES | values, await create_secrets(engine))
    engine.create("s3").start(["python", "-c", BUCKET, str(ROOT / "tests/support")])
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")
    archiver = site.start_deployment("dynamo-backup", AWS)
    await check_gateway(site.start_deployment("dynamo-dynamodb", AWS), "https")
    await check_archiver(archiver, "s3://bucket/cluster", "--key-file=/etc/dynamo-backup/keys")


@pytest.mark.parametrize("is_secure", [False, True])
async def test_the_archiver_and_gateway_of_compose_start(engine: Engine, is_secure: bool) -> None:
    overlays = ("secure/compose.yml", "dynamodb/compose.yml") if is_secure else ()
    site = Compose(engine, "compose.yml", *overlays)
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")
    archiver = site.start_service("archiver")
    if is_secure:
        await check_gateway(site.start_service("dynamodb"))
    await check_archiver(archiver, "/var/lib/dynamo/backups")


async def test_the_units_of_the_archiver_and_gateway_start(engine: Engine) -> None:
    site, location = Systemd(engine), "/var/lib/dynamo/backups"
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")
    archiver = site.start_unit("dynamo-backup.service", {"BACKUP_LOCATION": location})
    settings = {"OPTIONS": "", "DYNAMO_BACKUP_LOCATION": location}
    await check_gateway(site.start_unit("dynamo-ddb.service", settings))
    await check_archiver(archiver, location)
