"""What a release's nodes stored while they were apart reads back, and outlasts the expiry jobs."""

import json
from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest
from deployment import PORTS, Deployment, extract
from drivers.backup_checks import dynamo, one_node
from expiry_sample import HOUR_S, YEAR_S
from outage_sample import (
    BACKUPS,
    COUNT,
    EMPTIED,
    EXPIRED,
    EXTENDED,
    KEYED,
    PERMANENT,
    PLAIN_TABLES,
    RETRIED,
    Records,
    list_payloads,
    read_records,
    send_increments,
    wait_for_records,
)
from processes.cluster_process import free_port
from sample_edits import relocate_claims, shorten_gc

from dynamo.records.markers import is_marker
from dynamo.storage import EngineOptions, open_engine
from dynamo.testing.cluster.store import find_stale_trees
from dynamo_client import backups, sync, sync_backups

pytestmark = [
    pytest.mark.slow,
    pytest.mark.recorded("outage.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]

LATER_S = 4 * HOUR_S
"""From the start of the recording until every first TTL has passed."""
ALIVE = {*PERMANENT, EXTENDED, RETRIED, KEYED}


@pytest.fixture(scope="module")
def start_s(release: Path) -> int:
    return json.loads((release / "outage-state.json").read_text())["start_s"]


@pytest.fixture
def stopped(
    request: pytest.FixtureRequest, release: Path, start_s: int, tmp_path: Path
) -> Iterator[Deployment]:
    """The current code on the release's directories, before any node starts."""
    directory = getattr(request, "param", "data")
    extract(release / "outage", tmp_path, directory, BACKUPS)
    (tmp_path / directory).rename(tmp_path / "data")
    with Deployment(tmp_path, 3, start_s + LATER_S, free_port(PORTS)) as deployment:
        deployment.environment["SLEPT_S"] = str(LATER_S)
        shorten_gc(tmp_path / "cluster.yml")
        yield deployment


def test_the_recording_has_each_state(release: Path, tmp_path: Path) -> None:
    extract(release / "outage", tmp_path)
    apart, merged = (read_records(tmp_path / each / "n1") for each in ("apart-data", "data"))
    stripped_attempt = None if release.name == "6d57f05" else RETRIED  # later merges restore it
    for table in PLAIN_TABLES:
        for key in (EXPIRED, EXTENDED, RETRIED):
            assert list_payloads(apart[table, key]) == [None]
        assert list_payloads(merged[table, EXPIRED]) == [None]
        assert list_payloads(merged[table, RETRIED]) == [stripped_attempt, RETRIED]
    assert list_payloads(merged["cart", KEYED]) == [KEYED, KEYED]
    for key in (EXPIRED, EXTENDED, EMPTIED):
        assert {*map(is_marker, merged["document", key].values)} == {True, key == EMPTIED}
    manifests = sorted(tmp_path.glob(f"{BACKUPS}/*/backup.json"))
    assert [json.loads(each.read_text())["format"] for each in manifests] == [2, 2]
    engine, _ = open_engine(str(tmp_path / "data" / "n1"), EngineOptions())
    with closing(engine):
        assert not find_stale_trees(engine)


@pytest.mark.integration
@pytest.mark.parametrize(
    "stopped", ["data", pytest.param("apart-data", marks=pytest.mark.long)], indirect=True
)
def test_touched_items_read_again_and_only_expired_ones_are_removed(
    stopped: Deployment, start_s: int
) -> None:
    """Release 0.6.0 hides RETRIED, and KEYED in the `siblings` table, once it has merged them."""
    stopped.start_nodes()
    with stopped.connect() as db:
        check_items(db, start_s)
        for node in stopped.nodes:
            wait_for_records(stopped, node, has_only_live_items)
        check_items(db, start_s)


@pytest.mark.integration
def test_receipts_markers_and_the_backup_chain_stay_in_use(
    stopped: Deployment, start_s: int
) -> None:
    stopped.start_nodes()
    send_increments(stopped, start_s)  # Retries of the release's requests: none may count again.
    with stopped.connect() as db:
        assert db.strong("ledger").increment("counter") == COUNT + 1
        documents = db.table("document")
        documents.set(EMPTIED, ttl="1m").add("new")
        assert documents.set(EMPTIED).get() == {"new"}
        assert documents.expires_at(EMPTIED).timestamp() > start_s + YEAR_S, "from its markers"

        relocate_claims(stopped)
        location = stopped.directory / BACKUPS
        assert sync_backups.create_backup(db, location).parent is not None
        sync_backups.restore_table(db, location, "ledger", as_table="copy")
        assert db.strong("copy").get("counter").value == COUNT + 1
        for table in PLAIN_TABLES:
            sync_backups.restore_table(db, location, table, backup="2", as_table=f"{table}-copy")
            found = {each.key.decode(): each.values for each in db.table(f"{table}-copy").scan()}
            assert found == {key: [key] for key in ALIVE}, table


@pytest.mark.parametrize(("backup", "keys"), [("1", PERMANENT), ("2", {*PERMANENT, RETRIED})])
async def test_a_backup_by_several_processes_restores(
    release: Path, tmp_path: Path, backup: str, keys: set[str]
) -> None:
    """This runs on the system clock, so it checks only the items that never expire."""
    extract(release / "outage", tmp_path, BACKUPS)
    assert (await dynamo("", "backup", "verify", tmp_path / BACKUPS)).exit_code == 0
    async with one_node() as (_, db):
        await backups.restore(db, tmp_path / BACKUPS, backup=backup)
        assert (await db.strong("ledger").get("counter")).value == COUNT
        for table in map(db.table, PLAIN_TABLES):
            found = {each.key.decode(): each.values async for each in table.scan()}
            assert {key: found.get(key) for key in keys} == {key: [key] for key in keys}


def check_items(db: sync.Database, start_s: int) -> None:
    for table in map(db.table, PLAIN_TABLES):
        expected = {key: [key] for key in ALIVE}
        assert {key: table.get(key).values for key in ALIVE} == expected, table.name
        assert {each.key.decode(): each.values for each in table.scan()} == expected, table.name
        assert not table.get(EXPIRED).found
        assert table.expires_at(RETRIED) is None
        for key in (EXTENDED, KEYED):
            assert_lasts_a_year(table, key, start_s)
    documents = db.table("document")
    elements = [documents.set(key).get() for key in (EXTENDED, EXPIRED, EMPTIED)]
    assert elements == [{EXTENDED}, set(), set()]
    assert_lasts_a_year(documents, EXTENDED, start_s)


def assert_lasts_a_year(table: sync.Table, key: str, start_s: int) -> None:
    assert table.expires_at(key).timestamp() == pytest.approx(start_s + YEAR_S, abs=HOUR_S / 2)


def has_only_live_items(records: Records) -> bool:
    """Return whether expiry and tombstone GC have run, and the store has every live value."""
    plain = {item: list_payloads(each) for item, each in records.items() if item[0] != "document"}
    whole = {(table, key) for (table, key), payloads in plain.items() if key in payloads}
    return whole == {*product(PLAIN_TABLES, ALIVE)} and all(key != EXPIRED for _, key in records)
