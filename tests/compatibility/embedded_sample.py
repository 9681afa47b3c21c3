"""Programs that embed the store in DIRECTORY: `python -m embedded_sample write|check|idle`."""

import asyncio
import sys
import threading

from application_sample import check_application, write_and_crash
from deployment import TIMEOUT_S
from expiry_sample import create_expiring_tables, fill_due_pages, write_expiring
from store_sample import CHECKPOINTED, LOGGED, check_sample, write_sample

from dynamo_client import sync
from dynamo_node import Embedded

DIRECTORY = "app-data"


def write() -> None:
    """Close the store once, and then crash with it open."""
    with _open() as db:
        db.create_table("monthly", conflict_rule="lww", ttl="30d")
        create_expiring_tables(db)
        write_sample(db, CHECKPOINTED)
        write_expiring(db, CHECKPOINTED)
        fill_due_pages(db)
    with _open() as db:
        write_sample(db, LOGGED)
        write_expiring(db, LOGGED)
        asyncio.run(write_and_crash(Embedded(DIRECTORY)))


def check() -> None:
    with _open() as db:
        for key in (CHECKPOINTED, LOGGED):
            check_sample(db, key, month_passed=False)
    asyncio.run(check_application(Embedded(DIRECTORY)))


def idle() -> None:
    with _open():
        threading.Event().wait(2 * TIMEOUT_S)


def _open() -> sync.Database:
    return sync.connect(Embedded(DIRECTORY), timeout_ms=20_000)


if __name__ == "__main__":
    {"write": write, "check": check, "idle": idle}[sys.argv[1]]()
