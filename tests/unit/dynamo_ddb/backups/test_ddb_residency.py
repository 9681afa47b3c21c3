"""A gateway copies only the tables of its own region, whatever it is asked for."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
from drivers.ddb_backups import (
    back_up,
    build_import,
    export,
    read_items,
    restore,
    restore_to,
    set_recovery,
    wait_for_import,
)
from drivers.ddb_clients import Client, create_client, create_table, refused, wire
from fakes.s3 import FakeS3, Version
from structlog.testing import capture_logs
from timing.polling import poll

from dynamo.transactions.dynamodb.definition import Recovery, TableDefinition
from dynamo_client import InvalidRequest, connect, sync, sync_backups
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.layout import RECORDS
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import prune
from dynamo_client.backups.repository.spans import read_entries, read_summary
from dynamo_client.backups.single_table import Residency, Retention
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.jobs import runner
from dynamo_ddb.jobs.runner import JobRunner, Lease
from dynamo_ddb.jobs.store import TABLE, Job, JobStore, draw_id
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

SECRET, PUBLIC = wire(pk="a", v="for eu only"), wire(pk="a", v="for us only")


class Site(NamedTuple):
    eu: Client
    us: Client
    location: Path
    cards: str
    """A table of eu with `SECRET`."""


@pytest.fixture(scope="module")
def seeds(patient_nodes: None) -> Iterator[str]:
    with ThreadedCluster(1, regions="eu,us") as cluster:
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:  # Later, the catalog would move.
            db.transactions.create_table("global", regions={"eu": 1, "us": 1})
        yield cluster.seeds


@contextmanager
def serve(seeds: str, regions: str, location: Path, **options: str) -> Iterator[Client]:
    backups = BackupOptions(str(location), is_local=True)._replace(**options)
    with (
        ThreadedGateway(seeds, backups=backups, timeout_ms=20_000, regions=regions) as gateway,
        closing(create_client(gateway.endpoint)) as client,
    ):
        yield client


@pytest.fixture(scope="module")
def site(seeds: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The gateways share a location, so each can see the other's backups."""
    location = tmp_path_factory.mktemp("backups")
    with ExitStack() as stack:
        eu, us = (stack.enter_context(serve(seeds, at, location)) for at in ("eu,us", "us,eu"))
        eu.put_item(TableName=(cards := create_table(eu)), Item=SECRET)
        yield Site(eu, us, location, cards)


def read_archive(folder: Path) -> str:
    """Return every decompressed record of a folder's backups and logs."""
    catalog, rows = Catalog(open_location(str(folder))), list[object]()
    for id, backup in catalog.backups.items():
        rows += catalog.read(backup, RECORDS, None)
        if (folder / id / "log.json").exists():
            rows += read_entries(catalog.location, id, read_summary(catalog.location, id), None)
    return repr(rows)


def test_each_region_recovers_its_own_tables_and_archives_no_others(site: Site) -> None:
    eu, us, location, cards = site
    set_recovery(us, visits := create_table(us))
    set_recovery(eu, cards)
    later = wire(pk="b", v="for eu only, and logged")
    eu.put_item(TableName=cards, Item=later)
    us.put_item(TableName=visits, Item=PUBLIC)
    assert restore_to(us, visits, UseLatestRestorableTime=True) == [PUBLIC]
    assert restore_to(eu, cards, UseLatestRestorableTime=True) == [SECRET, later]
    for folder, own, other in (("", "us", "eu"), ("-eu", "eu", "us")):
        content = read_archive(location / f"dynamodb-recovery{folder}")
        assert (f"for {own} only" in content, f"for {other} only" in content) == (True, False)
    eu.delete_item(TableName=cards, Key=wire(pk="b"))


def test_another_regions_gateway_refuses_every_copy(site: Site, bucket: FakeS3) -> None:
    eu, us, _, cards = site
    eu.put_item(TableName=(deleted := create_table(eu)), Item=SECRET)
    arns = [back_up(eu, table) for table in (cards, deleted)]
    eu.delete_table(TableName=deleted)
    for request in (lambda: back_up(us, cards), lambda: set_recovery(us, cards)):
        with refused("ContinuousBackupsUnavailableException", "kept in eu"):
            request()
    for request in (
        lambda: export(us, cards),
        lambda: restore_to(us, cards, UseLatestRestorableTime=True),
        lambda: restore(us, arns[0]),
        lambda: restore(us, arns[1]),
    ):
        with refused("ValidationException", "kept in eu"):
            request()


def test_an_operator_can_allow_the_copy(site: Site, seeds: str, tmp_path: Path) -> None:
    with serve(seeds, "us", tmp_path, from_regions="all") as us:
        assert read_items(us, restore(us, back_up(us, site.cards))) == [SECRET]
    with (
        pytest.raises(InvalidRequest, match="mars"),
        serve(seeds, "us", tmp_path, from_regions="mars"),
    ):
        pass


def test_a_failed_import_leaves_no_value_in_the_shared_jobs_table(
    site: Site, seeds: str, bucket: FakeS3
) -> None:
    line = b'{"Item": {"pk": {"S": "a"}, "n": {"N": "for eu only"}}}\n'
    bucket.versions["bad/items.json"] = [Version("", line)]
    _, ended = wait_for_import(site.eu, site.eu.import_table(**build_import("bad/")))
    assert ended["FailureCode"] == "ItemValidationError"
    with sync.connect(seeds, timeout_ms=20_000) as db:
        assert "for eu only" not in repr([*db.transactions.table(TABLE).scan()])


def test_a_table_that_only_a_distant_gateway_archived_is_reported_and_then_taken_over(
    patient_nodes: None, tmp_path: Path
) -> None:
    with ThreadedCluster(1, regions="eu,us") as cluster, capture_logs() as logs:
        with sync.connect(cluster.seeds, timeout_ms=20_000, regions="eu") as db:
            table = TableDefinition((("pk", "S"),), recovery=Recovery(0, {"": 1}))
            db.transactions.create_table("cards", **table.to_spec()._asdict())
            db.transactions.table("cards").put("a", SECRET)
        with serve(cluster.seeds, "us", tmp_path / "us"):
            poll(lambda: [each for each in logs if each["event"] == "table not archived"])
        with serve(cluster.seeds, "eu", tmp_path / "eu"):
            poll(lambda: [*tmp_path.glob("eu/dynamodb-recovery/*/backup.json")])
    assert "for eu only" in read_archive(tmp_path / "eu/dynamodb-recovery")
    assert not [path for path in tmp_path.glob("us/**/*") if path.is_file()]


class Recorder:
    def __init__(self) -> None:
        self.tables: list[str] = []

    def accepts(self, job: Job) -> bool:
        return True

    async def run(self, lease: Lease) -> None:
        self.tables.append(lease.job.table)

    async def clean_up(self, job: Job) -> None:
        pass


async def test_a_job_moves_only_to_a_region_that_has_its_table(
    patient_nodes: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ThreadedCluster(1, regions="eu,us") as cluster:
        async with (
            connect(cluster.seeds, timeout_ms=20_000, regions="eu") as eu,
            connect(cluster.seeds, timeout_ms=20_000, regions="us") as us,
        ):
            await eu.transactions.create_table("global", regions={"eu": 1, "us": 1})
            await eu.transactions.create_table("kept")
            stores = [JobStore(db.transactions, Residency(db)) for db in (eu, us)]
            worker = Recorder()
            gateway = JobRunner(stores[1], {"export": worker})
            for table in ("kept", "global"):
                await stores[0].add(Job("export", draw_id(), table, "", {}, is_leased=False))
            await gateway._poll()
            assert [job.attempt for job in await stores[0].list_open()] == [0, 0]
            monkeypatch.setattr(runner, "OTHER_REGION_LEASES", 0)
            await gateway._poll()
            await asyncio.gather(*gateway._tasks.values())
            assert [job.table for job in await stores[0].list_open()] == ["kept"]

            # As if the table had left us since the request.
            job = await stores[1].add(Job("export", draw_id(), "kept", "", {}))
            await gateway.start(job, 60)
            assert (await stores[1].find("export", job.id)).failure[0] == "AccessDenied"
            assert worker.tables == ["global"]


def test_the_last_backup_of_a_table_that_was_moved_away_expires(seeds: str, tmp_path: Path) -> None:
    with sync.connect(seeds, timeout_ms=20_000, regions="us") as db:
        db.create_table("people", regions={"eu": 1, "us": 1}, r=1, w=1)
        db.table("people").put("k", "withdrawn")
        sync_backups.create_backup(db, tmp_path)
        assert "withdrawn" in read_archive(tmp_path)
        db.alter_table("people", regions={"eu": 1})
        poll(lambda: not db.tables()["people"]["settling"])
        sync_backups.create_backup(db, tmp_path, full_every=1)
        prune(Catalog(open_location(str(tmp_path))), Retention(keep=1))
        assert "withdrawn" not in read_archive(tmp_path)
