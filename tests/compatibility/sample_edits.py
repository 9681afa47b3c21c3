"""Adapt a release's extracted data to the test that opens it."""

import json
from pathlib import Path

import yaml
from deployment import Deployment

from dynamo_client.backups.repository.clusters import Store, identify

QUICK_GC = {"tombstone_age_ms": 2000, "exchange_interval_ms": 1000}


def shorten_gc(file: Path) -> None:
    config = yaml.safe_load(file.read_text())
    config["timing"] |= QUICK_GC
    file.write_text(yaml.safe_dump(config))


def relocate_claims(deployment: Deployment) -> None:
    """Make the backups name this directory and host, as they do after an upgrade in place.

    The extracted store would otherwise count as a clone, which starts a chain of its own.
    """
    with deployment.connect() as db:
        running = identify(db.status()).stores
    for file in deployment.directory.glob("*backups/*/claim*"):
        claim = json.loads(file.read_bytes())
        for actor, fields in claim.get("stores", {}).items():
            now = running[actor]
            fields[:] = Store(*fields)._replace(place=now.place, host_boot=now.host_boot)
        file.write_text(json.dumps(claim))
