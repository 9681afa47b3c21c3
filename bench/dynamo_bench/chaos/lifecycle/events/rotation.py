"""Rotation of the encryption key, the certificate authority and access keys."""

import asyncio
import ssl
from contextlib import closing
from random import Random

from dynamo_bench.chaos.lifecycle.deployment import ALL_NAMES, Deployment
from dynamo_bench.chaos.lifecycle.events.backups import take_backup
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.scenario import USER, Scenario
from dynamo_bench.chaos.lifecycle.tables.dynamodb import call, open_client
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.cluster import run_node_command
from dynamo_bench.harness.http import fetch_page
from dynamo_bench.harness.network.addresses import HOST
from dynamo_client import AccessDenied, AccessKey, Unavailable

PEM_END = "-----END CERTIFICATE-----\n"


async def rotate_encryption_key(scenario: Scenario, rng: Random) -> str:
    """Rotate and retire the key. The nodes and the newest backup must not need it any more."""
    cluster = scenario.cluster
    assert cluster.secrets is not None, "the event needs security"
    file = str(cluster.secrets.key_file)
    await asyncio.to_thread(run_node_command, "keys", "rotate", file)
    for name in cluster.members:
        await cluster.restart(name)
    nodes = (await cluster.operator.run("compact"))["nodes"]
    active = nodes[cluster.members[0]]["encryption"]["active_key"]
    for name, node in nodes.items():
        if node["encryption"]["keys_in_use"] != [active]:
            raise Violation(f"after `dynamo compact`, {name} has {node['encryption']}")
    scenario.backups = []
    await take_backup(scenario, "--keep", "1")
    await asyncio.to_thread(run_node_command, "keys", "retire", file, str(active - 1), "--yes")
    await cluster.restart(rng.choice(cluster.members))
    return f"retired key {active - 1}"


async def rotate_certificates(scenario: Scenario, rng: Random) -> str:
    """Replace the CA and every certificate, without restarting any process."""
    cluster = scenario.cluster
    assert cluster.secrets is not None, "the event needs security"
    assert cluster.probe_tls is not None, "the event needs security"
    directory = cluster.secrets.certificates

    async def run(*arguments: str) -> None:
        await asyncio.to_thread(run_node_command, "certs", *arguments, "--dir", str(directory))

    async def issue_client() -> ssl.SSLContext:
        await run("create-client", "probe", "--force")
        client = ssl.create_default_context(cafile=directory / "ca.crt")
        client.load_cert_chain(directory / "client.probe.crt", directory / "client.probe.key")
        return client

    old_client = await issue_client()
    await run("create-ca", "--rotate")
    new_client = await issue_client()
    authorities = (directory / "ca.crt").read_text()
    for context in cluster.probe_tls, old_client:
        context.load_verify_locations(cadata=authorities)
    node_ports = [cluster.find_http_port(name) for name in cluster.members]
    await _wait_for_handshakes(cluster, node_ports, new_client, "does not trust the new CA")
    await run("create-node", *ALL_NAMES, "--force")
    await run("create-client", "root", "--force")
    new_ca = ssl.create_default_context(cadata=authorities.partition(PEM_END)[0] + PEM_END)
    ports = [*node_ports, *(gateway.port for gateway in cluster.gateways)]
    await _wait_for_handshakes(cluster, ports, new_ca, "does not present its new certificate")
    await run("retire-ca")  # Each node resets its connections when it notices.
    await _wait_for_handshakes(cluster, node_ports, old_client, "trusts the old CA", succeed=False)
    return "the CA, the nodes, the gateways and root"


async def rotate_access_key(scenario: Scenario, rng: Random) -> str:
    """Issue a second key and revoke it. The applications' own key must keep working."""
    security = scenario.cluster.admin.security
    key = await security.create_key(USER)

    async def find_refusal() -> Problem:
        answers = await _try_key(scenario.cluster, key)
        return None if set(answers.values()) == {"accepted"} else f"a new key is {answers}"

    await eventually(find_refusal, scenario.cluster.patience_s)
    await security.revoke_key(key)
    scenario.revoked_keys.append(key)
    await require_revoked(scenario, key)
    return "a second key"


async def require_revoked(scenario: Scenario, key: AccessKey) -> None:
    async def find_acceptance() -> Problem:
        answers = await _try_key(scenario.cluster, key)
        return None if set(answers.values()) == {"denied"} else f"a revoked key is {answers}"

    await eventually(find_acceptance, scenario.cluster.patience_s)


async def _try_key(cluster: Deployment, key: AccessKey) -> dict[str, str]:
    """Return how the nodes and each gateway respond to an access key."""

    async def log_in(endpoint: str) -> None:
        if endpoint in cluster.endpoints:
            with closing(open_client("dynamodb", endpoint, key, cluster.ca_file)) as client:
                await call(client.list_tables)
        else:
            async with cluster.connect(access_key=key) as db:
                await db.security.whoami()

    answers = {}
    for endpoint in ("the nodes", *cluster.endpoints):
        try:
            await log_in(endpoint)
            answers[endpoint] = "accepted"
        except AccessDenied:
            answers[endpoint] = "denied"
        except Unavailable as error:
            answers[endpoint] = str(error)
    return answers


async def _wait_for_handshakes(
    cluster: Deployment, ports: list[int], tls: ssl.SSLContext, problem: str, succeed: bool = True
) -> None:
    async def find_problem() -> Problem:
        for port in ports:
            if (await fetch_page(HOST, port, "/health", tls) is not None) != succeed:
                return f"the process on port {port} {problem}"
        return None

    await eventually(find_problem, cluster.patience_s)


EVENTS = (
    Event("rotate-encryption-key", rotate_encryption_key, needs_security=True),
    Event("rotate-certificates", rotate_certificates, lambda scenario: True, needs_security=True),
    Event("rotate-access-key", rotate_access_key, lambda scenario: True, needs_security=True),
)
