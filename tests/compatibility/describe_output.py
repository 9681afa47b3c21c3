"""Describe what a running deployment outputs: JSON shapes, exit statuses and metrics."""

import json
import re
from collections.abc import Iterator
from contextlib import chdir
from typing import Any
from urllib.request import urlopen

from deployment import Deployment, wait_until
from describe_commands import load_app
from interface_facts import Snapshot
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

HEALTHY_COMMANDS = """\
table create probe
table alter probe ttl=30d
table describe probe
table list
table create locks conflict_rule=strong
put probe k v
get probe k
get probe missing
get missing k
touch probe k
batch-put probe
batch-get probe k
query probe k
scan probe --limit 1
watch probe --existing --limit 1
watch probe --existing --limit 1 --group readers
groups probe
put locks k v
put locks k v --if-version 0
get locks k
touch locks k --ttl 1d
batch-put locks
batch-get locks k
query locks k
watch locks --existing --limit 1
delete locks k
count document counter
add document set a
remove document set a
field put document map v --field title
export probe probe.jsonl
import probe probe.jsonl
delete probe k
delete probe missing
snapshot probe-snapshot
repair
status
ring
transfers
table create notes codec=json
table describe notes
member plan join n4
table drop locks --yes""".splitlines()
DEGRADED_COMMANDS = ["status", "hints", "get probe k --r 3 --strict", "member cancel"]
SECURED_COMMANDS = """\
role create probe
role grant probe read cart --prefix p
role list
user create probe --role probe
user create-key probe
user list
user whoami
limit set --user probe 100
limit list
limit remove --user probe
role revoke probe read cart --prefix p
user drop probe
role drop probe
audit show --last 5
audit verify
upgrade status
compact
backup list encrypted-backups
backup verify encrypted-backups --key-file data.key
backup create probe-backups --key-file data.key
backup prune probe-backups --keep 1
restore plain-backups --table ledger --as probe""".splitlines()
REGIONAL_COMMANDS = """\
region status
status
ring
table describe cart
table describe accounts
table describe invoices
get accounts alice
scan accounts --limit 1
backup list archive
backup list archive --table ledger
backup verify archive
restore archive --at latest --table ledger --as probe
table alter probe regions=eu:2 --wait
backup stop archive""".splitlines()
STDIN = '{"key": "batched", "value": 1}\n'
SAMPLED_FIELDS = {"hottest", "remains", "slow_peers", "unconfirmed"}
"""Lists and objects whose content depends on timing."""
TRANSIENT_FIELDS = {"backfill", "compared_age_ms", "swept_age_ms"}
"""Values that are null before or after some background work."""
JSON_TYPES = {
    bool: "boolean",
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}


def run_json(script: str, *arguments: str) -> tuple[int, Any]:
    """Run a command in this process. Return its exit status and parsed output."""
    result = CliRunner().invoke(load_app(script), arguments, input=STDIN, catch_exceptions=False)
    assert result.stdout, result.stderr
    return result.exit_code, json.loads(result.stdout)


def run_dynamo(deployment: Deployment, command: str) -> tuple[int, Any]:
    options = ["--json", f"--seeds={deployment.seeds}", "--timeout-ms=10000"]
    options += [f"--tls-{name}={file}" for name, file in deployment.tls.items()]
    with chdir(deployment.directory):
        return run_json("dynamo", *options, *command.split())


def restore_snapshot(deployment: Deployment) -> Snapshot:
    """Restore the fixture's snapshot into a new cluster and describe the command's output."""
    with deployment.connect() as db:
        db.create_table("monthly", conflict_rule="lww")
    return {"dynamo restore": _describe(*run_dynamo(deployment, "restore snapshot"))}


def describe_store_output(deployment: Deployment) -> Snapshot:
    """Exercise a three-node cluster. Leaves n3 stopped."""
    snapshot = {}
    for command in HEALTHY_COMMANDS:
        if command.startswith(("scan", "watch")):
            snapshot[f"dynamo {command}"] = _describe_with_each_item_first(deployment, command)
        else:
            snapshot[f"dynamo {command}"] = _describe(*run_dynamo(deployment, command))
    snapshot |= _describe_metrics(*(node["metrics_port"] for node in deployment.nodes.values()))
    deployment.stop("n3")
    for command in DEGRADED_COMMANDS:
        snapshot[f"n3 stopped: dynamo {command}"] = _describe(*run_dynamo(deployment, command))
    return snapshot


def _describe_with_each_item_first(deployment: Deployment, command: str) -> list[str]:
    """Which item comes first depends on the table's random id, so try both of their types."""
    facts = set()
    with deployment.connect() as db:
        for number, value in enumerate((1, "v")):
            for key in ("batched", "k"):
                if "locks" in command:
                    db.strong("locks").put(key, value)
                else:
                    table = db.table("probe")
                    table.put(key, value, context=table.get(key).context)
            words = command.replace("readers", f"readers{number or ''}")
            facts.update(_describe(*run_dynamo(deployment, words)))
    return sorted(facts)


def describe_secured_output(deployment: Deployment) -> Snapshot:
    """Exercise the commands for users, the audit log and backups."""
    return {f"dynamo {each}": _describe(*run_dynamo(deployment, each)) for each in SECURED_COMMANDS}


def describe_regional_output(deployment: Deployment) -> Snapshot:
    """Exercise the commands for regions, workers and continuous backup. Ends that backup."""
    ports = [node["metrics_port"] for node in deployment.nodes.values()]
    wait_until(
        lambda: (
            "label worker" in _describe_metrics(*ports).get("metric dynamo_link_loss_ratio", ())
        ),
        "the nodes have sampled their links",
    )
    snapshot = _describe_metrics(*ports)
    for command in REGIONAL_COMMANDS:
        snapshot[f"dynamo {command}"] = _describe(*run_dynamo(deployment, command))
    return snapshot


def describe_dynamodb_metrics(deployment: Deployment) -> Snapshot:
    return _describe_metrics(deployment.ports["dynamodb"])


def describe_shop_output(deployment: Deployment) -> Snapshot:
    """Reconcile payments with orders and the provider's ledger, and describe the result."""
    status, report = run_json(
        "dynamo-shop",
        "replay",
        "--verify",
        "--json",
        f"--seeds={deployment.seeds}",
        f"--address={deployment.address('serve')}",
        f"--peer=provider={deployment.address('provider')}",
    )
    assert report["differences"] == []
    metrics = _describe_metrics(deployment.ports["metrics"])
    return {"dynamo-shop replay --verify": _describe(status, report), **metrics}


def _describe(status: int, output: Any) -> list[str]:
    return [f"exit {status}", *sorted(set(_shape("$", output)))]


def _shape(path: str, value: Any) -> Iterator[str]:
    yield path
    if value is not None:
        yield f"{path}: {JSON_TYPES[type(value)]}"
    if isinstance(value, list):
        for item in value:
            yield from _shape(f"{path}[]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            name = "*" if re.fullmatch(r"n\d(\W\d)?", key) or path.endswith(".tables") else key
            stable = type(item)() if key in SAMPLED_FIELDS else item
            yield from _shape(f"{path}.{name}", None if key in TRANSIENT_FIELDS else stable)


def _describe_metrics(*ports: int) -> Snapshot:
    metrics: dict[str, set[str]] = {}
    for port in ports:
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=20) as response:
            page = response.read().decode()
        for family in text_string_to_metric_families(page):
            facts = metrics.setdefault(f"metric {family.name}", {family.type})
            facts |= {f"label {label}" for sample in family.samples for label in sample.labels}
    return {name: sorted(facts) for name, facts in metrics.items()}
