"""A release's rewinds stay in force and are not repeated, and its hedged writes count once."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from deployment import PORTS, TIMEOUT_S, Deployment, extract
from outage_sample import PLAIN_TABLES, read_records
from processes.cluster_process import free_port
from rewound_sample import HEDGED, KEPT, LOST, NEW, read_versions, write_stage
from transaction_sample import read_balance_changes

from dynamo_client import Conflict, CursorTooOld, connect, sync, sync_backups

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("rewound.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]

State = dict[str, Any]


@pytest.fixture
def state(release: Path) -> State:
    return json.loads((release / "rewound-state.json").read_text())


@pytest.fixture
def upgraded(release: Path, state: State, tmp_path: Path) -> Iterator[Deployment]:
    extract(release / "rewound", tmp_path)
    with Deployment(tmp_path, 3, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        deployment.start_nodes()
        yield deployment


def test_the_recording_has_retry_marks(release: Path, tmp_path: Path) -> None:
    extract(release / "rewound", tmp_path, "data/n1")
    records = read_records(tmp_path / "data" / "n1")
    marked = PLAIN_TABLES if release.name == "9956933" else ["cart"]  # later, `lww` has no marks
    assert all(records[table, HEDGED].retried for table in marked)


@pytest.mark.integration
def test_a_rewound_cluster_is_upgraded_and_rewound_again(
    upgraded: Deployment, state: State
) -> None:
    check_cluster(upgraded, state)
    seeds = f"--seeds={upgraded.seeds}"
    upgraded.run("-m", "dynamo_client.cli", seeds, "--timeout-ms=20000", "upgrade", "finalize")
    check_cluster(upgraded, state)
    with upgraded.connect() as db:
        for table in map(db.table, PLAIN_TABLES):
            table.put(HEDGED, "replaced", table.get(HEDGED).context)
            assert table.get(HEDGED, r=3).values == ["replaced"]
        written = write_stage(db, "upgraded")
        assert written["token"] > state[NEW]["token"] > state[LOST]["token"]
        sync_backups.mark_restored(db)
        for table, versions in read_versions(db).items():
            assert min(versions) > max(state["versions"][table])
        assert list_indexed(db) == [KEPT, NEW, "upgraded"]


def check_cluster(deployment: Deployment, state: State) -> None:
    with deployment.connect() as db:
        for table in map(db.table, PLAIN_TABLES):
            found = {each.key.decode(): each.values for each in table.scan()}
            assert found == {key: [key] for key in (KEPT, NEW, HEDGED)}
        assert read_versions(db) == state["versions"]
        with pytest.raises(Conflict):
            db.strong("ledger").put(KEPT, "stale", if_version=state[KEPT]["version"])
        assert list_indexed(db) == [KEPT, NEW]
        assert read_balance_changes(db) == {NEW.encode(): [(None, 1)]}
    asyncio.run(check_cursors(deployment, state))


async def check_cursors(deployment: Deployment, state: State) -> None:
    async with asyncio.timeout(TIMEOUT_S), connect(deployment.seeds) as db:
        with pytest.raises(CursorTooOld):
            await anext(db.table("cart").watch(bytes.fromhex(state[LOST]["cursor"])))
        changes = db.table("cart").watch(bytes.fromhex(state[NEW]["cursor"]))
        while (change := await anext(changes)).key != NEW.encode():
            pass
        assert change.value == NEW


def list_indexed(db: sync.Database) -> list[str]:
    found = db.transactions.table("accounts").query_index("by-branch", "north")
    return sorted(each.key.decode() for each in found)
