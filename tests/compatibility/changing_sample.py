"""A cluster in the middle of one change of four members: n4, n5 and n6 join, and n1 leaves."""

import json
from pathlib import Path

from deployment import Deployment
from describe_output import run_dynamo
from outage_sample import PLAIN_TABLES

from dynamo.encryption.keyring import Keyring
from dynamo.storage.offline import read_store
from dynamo_client import sync

FOUNDERS, NEWCOMERS, LEAVER = ("n1", "n2", "n3"), ("n4", "n5", "n6"), "n1"
PARTITIONS = 128
BEFORE, COPYING, PENDING = "before", "copying", "pending"
STAGES = {COPYING: (BEFORE, COPYING), PENDING: (BEFORE, COPYING, PENDING)}
"""By recorded state, the stages whose writes it has."""
COUNTS = {BEFORE: 200, COPYING: 4, PENDING: 60}
DELAY_MS = 400
"""Slow answers to the newcomers stand in for much data."""


def list_keys(*stages: str) -> list[str]:
    """Each item's value is its key."""
    return [f"{stage}-{number}" for stage in stages for number in range(COUNTS[stage])]


def found_cluster(deployment: Deployment) -> None:
    """Start the founders alone, and then add the newcomers to cluster.yml."""
    file = deployment.directory / "cluster.yml"
    config = json.loads(file.read_text())
    shaping = {"shaping": {"delays_ms": dict.fromkeys(NEWCOMERS, DELAY_MS)}}
    founders = {name: config["nodes"][name] | shaping for name in FOUNDERS}
    file.write_text(json.dumps(config | {"nodes": founders}))
    deployment.start_nodes(*FOUNDERS, bootstrap=True)
    file.write_text(json.dumps(config))


def commit_change(deployment: Deployment) -> None:
    config = json.loads((deployment.directory / "cluster.yml").read_text())
    del config["nodes"][LEAVER]
    (deployment.directory / "target.yml").write_text(json.dumps(config))
    _, output = run_dynamo(deployment, f"member commit --config target.yml --remove {LEAVER}")
    # The exit status is 1, because the running founders have delays that the file lacks.
    assert output["verdict"] == "won", output


def write_stage(db: sync.Database, stage: str) -> None:
    writes = [(key, key) for key in list_keys(stage)]
    results = [db.table(name).batch_put(writes, w=3) for name in PLAIN_TABLES]
    results.append(db.strong("ledger").batch_put(writes))
    assert not [each for batch in results for each in batch if isinstance(each, Exception)]
    if stage != COPYING:  # The copying would finish during these round trips.
        db.transactions.table("accounts").put(stage, {"branch": "north", "balance": 1})
        db.transactions.flush()


def count_copied(deployment: Deployment) -> list[int]:
    nodes = run_dynamo(deployment, "transfers")[1].get("nodes", {})
    return [nodes.get(name, {}).get("copied", 0) for name in NEWCOMERS]


def read_states(store: Path, keyring: Keyring | None = None) -> dict[str, bytes]:
    """Return the metadata of a stopped node."""
    with read_store(str(store), keyring) as opened:
        assert opened.verify().problems == []
        return opened.states
