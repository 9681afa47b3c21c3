"""A release's tables keep their PR, and its receipts still tell the outcomes of puts."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from deployment import PORTS, Deployment, extract, wait_until
from outage_sample import TABLE_IDS
from partial_sample import KEY, NODES, PRS, read_register
from processes.cluster_process import free_port

from dynamo.records.operation_token import encode_operation
from dynamo.ring import partition_of, token_of
from dynamo.strong.register import list_puts
from dynamo_client import Unavailable, sync, sync_backups

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("partial.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]

State = dict[str, Any]


@pytest.fixture
def state(release: Path, tmp_path: Path) -> State:
    extract(release / "partial", tmp_path)
    return json.loads((release / "partial-state.json").read_text())


@pytest.fixture
def deployment(state: State, tmp_path: Path) -> Iterator[Deployment]:
    with Deployment(tmp_path, NODES, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        yield deployment


def test_the_recording_has_one_receipt_for_each_writer(state: State, tmp_path: Path) -> None:
    register = read_register(tmp_path / "data")
    assert register.outcomes == ()
    assert [version for _, version in list_puts(register)] == state["versions"]


@pytest.mark.integration
def test_a_receipt_tells_the_outcome_of_its_put(deployment: Deployment, state: State) -> None:
    puts = list_puts(read_register(deployment.directory / "data"))
    ids = [encode_operation(TABLE_IDS["ledger"], KEY.encode(), b"", each) for each, _ in puts]
    deployment.start_nodes()
    with deployment.connect() as db:
        assert [db.outcome(each) for each in ids] == ["applied"] * len(state["versions"])
        item = db.strong("ledger").get(KEY)
        assert (item.value, item.version) == (KEY, state["versions"][-1])


@pytest.mark.integration
@pytest.mark.parametrize("table", ["created", "altered"])
def test_the_stored_pr_decides_whether_one_owner_suffices(
    deployment: Deployment, table: str
) -> None:
    deployment.start_nodes()
    with deployment.connect() as db:
        settings = db.tables()
        assert {name: settings[name]["pr"] for name in PRS} == PRS
        ring = db.ring()
        partition = partition_of(token_of(settings[table]["id"], KEY.encode()), ring.partitions)
        deployment.stop(*ring.preference_list(partition, settings[table]["n"])[1:])
        if PRS[table] == 1:
            wait_until(lambda: is_read_partially(db, table), "one owner answers")
        else:
            with pytest.raises(Unavailable):
                db.table(table).get(KEY, timeout_ms=2000)


def is_read_partially(db: sync.Database, table: str) -> bool:
    try:
        item = db.table(table).get(KEY)
    except Unavailable:
        return False
    return item.partial and item.values == [KEY]


@pytest.mark.integration
def test_a_snapshot_restores_each_pr(state: State, tmp_path: Path) -> None:
    (fresh := tmp_path / "fresh").mkdir()
    with Deployment(fresh, 3, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        deployment.start_nodes(bootstrap=True)
        with deployment.connect() as db:
            for table, pr in PRS.items():
                copy = f"restored-{table}"
                sync_backups.restore_table(db, tmp_path / "snapshot", table, as_table=copy)
                assert db.tables()[copy]["pr"] == pr
                assert db.table(copy).get(KEY).values == [KEY]
