"""A Django site whose processes share DIRECTORY: `python -m shared_sample write|check`."""

import os
import subprocess
import sys
from datetime import date
from decimal import Decimal
from pathlib import Path

from deployment import TIMEOUT_S
from django.conf import settings
from django.core.cache import cache
from store_sample import CHECKPOINTED, LOGGED

from dynamo_client.django.sessions import SessionStore

DIRECTORY = "site-data"
STAGES = (CHECKPOINTED, LOGGED, "worker")
VALUES = {"text": "é", "none": None, "object": {date(2025, 1, 1): Decimal("1.5")}, "k" * 300: b"x"}
DAY_S = 86_400


def write() -> None:
    """Let one process close the store. Then hold it while another writes, and crash."""
    _run("fill", CHECKPOINTED)
    fill(LOGGED)
    _run("fill", "worker")
    os._exit(0)


def fill(stage: str) -> None:
    assert not cache.set_many({f"{stage}:{key}": value for key, value in VALUES.items()}, None)
    cache.set(f"{stage}:text", "second", DAY_S, version=2)
    for key in ("expired", "touched", "deleted"):
        cache.set(f"{stage}:{key}", key, 60)
    assert cache.touch(f"{stage}:touched", DAY_S)
    assert cache.touch(f"{stage}:deleted", None)
    assert cache.delete(f"{stage}:deleted")
    cache.add("visits", 0, DAY_S)
    cache.incr("visits")
    session = SessionStore()
    session["user"] = stage
    session.save()
    cache.set(f"{stage}:cookie", session.session_key, None)


def check() -> None:
    """Read as the holder and as a second process, between a minute and a day after the crash."""
    read()
    _run("read")
    assert cache.get("visits") == len(STAGES) + 2


def read() -> None:
    for stage in STAGES:
        live = {f"{stage}:{key}": value for key, value in (VALUES | {"touched": "touched"}).items()}
        assert cache.get_many([*live, f"{stage}:expired", f"{stage}:deleted"]) == live
        assert cache.get(f"{stage}:text", version=2) == "second"
        assert not cache.add(f"{stage}:text", "other")
        assert SessionStore(cache.get(f"{stage}:cookie"))["user"] == stage
    cache.incr("visits")


def _run(*arguments: str) -> None:
    subprocess.run([sys.executable, __file__, *arguments], timeout=TIMEOUT_S, check=True)


if __name__ == "__main__":
    backend = {"BACKEND": "dynamo_client.django.cache.DynamoCache", "LOCATION": Path(DIRECTORY)}
    settings.configure(SECRET_KEY="test", DYNAMO_URL=Path(DIRECTORY), CACHES={"default": backend})
    {"write": write, "fill": fill, "check": check, "read": read}[sys.argv[1]](*sys.argv[2:])
