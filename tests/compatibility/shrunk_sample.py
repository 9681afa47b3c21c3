"""A cluster that n4 has left, and a stream cursor from before that."""

import json

from deployment import Deployment, wait_until
from describe_output import run_dynamo

from dynamo_client import sync

MEMBERS = ("n1", "n2", "n3")
LEAVER = "n4"
KEYS = [f"k{number}" for number in range(24)]


def write_after_cursor(db: sync.Database) -> str:
    """Return a cursor of `ledger` that precedes KEYS."""
    ledger = db.strong("ledger")
    changes = ledger.watch()
    changes.begin()
    for key in KEYS:
        ledger.put(key, key)
    return changes.cursor.hex()


def remove_leaver(deployment: Deployment) -> None:
    config = json.loads((deployment.directory / "cluster.yml").read_text())
    del config["nodes"][LEAVER]
    (deployment.directory / "target.yml").write_text(json.dumps(config))
    status, output = run_dynamo(deployment, f"member commit --config target.yml --remove {LEAVER}")
    assert status == 0, output
    wait_until(lambda: run_dynamo(deployment, "transfers --wait")[0] == 0, "it is complete")
