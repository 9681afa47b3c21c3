"""Every interface gets the same operations on a table, and each must have the same effect.

All tests share one cluster. A refused operation changes nothing, so they share its tables too.
"""

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, contextmanager
from functools import partial
from itertools import count
from json import dumps
from threading import Event
from typing import Any

import grpc
import pytest
from botocore.exceptions import ClientError
from drivers.ddb_backups import read_items, restore, wait_until_active
from drivers.ddb_clients import Client, build_index, build_types, create_client, wire
from msgspec.structs import replace
from timing.generous_timeouts import TIMEOUT_MS, TIMING
from timing.polling import poll
from typer.testing import CliRunner

from dynamo.codecs.values import MSGPACK, encode_value
from dynamo.config import builtin
from dynamo.model.system_tables import is_transactional
from dynamo.toolkit.process.threaded import BackgroundContext
from dynamo.transactions.dynamodb import jobs
from dynamo.transactions.dynamodb.definition import (
    IndexDefinition,
    Recovery,
    Replication,
    TableDefinition,
    load_definition,
)
from dynamo.transactions.service import requests
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo_client import RAW, Field, Index, InvalidRequest, TableSpec, sync
from dynamo_client.backups.single_table import TableArchive
from dynamo_client.cli import app
from dynamo_ddb.backups.options import temporary_backups
from dynamo_ddb.operations.backups import on_demand, sources
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.transactions.definitions import render_table
from dynamo_node.api.servers import run_servers
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc, tables_pb2
from dynamo_protos import transactions_pb2 as pb
from dynamo_protos.tables_pb2_grpc import TablesStub
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

pytestmark = pytest.mark.slow

ITEM = wire(pk="a", kind="k")
BY_KIND = IndexDefinition("by-kind", (("kind", "S"),), True, "ALL")
PLAIN = TableDefinition((("pk", "S"),))
FULL = replace(PLAIN, indexes=(BY_KIND,), stream_view="NEW_IMAGE", ttl_attribute="until")
RECOVERED = replace(PLAIN, recovery=Recovery(1, {"": 35}))

Change = Callable[[TableSpec], TableSpec]


class Refused(Exception):
    """An interface has reported that the request is invalid."""


@dataclasses.dataclass
class Site:
    seeds: str
    db: sync.Database
    served: sync.Database
    channel: grpc.Channel
    ddb: Client
    numbers: Iterator[int]

    def create(self, definition: TableDefinition, regions: str = "us:1") -> str:
        name = f"table{next(self.numbers)}"
        self.db.transactions.create_table(name, **definition.to_spec()._asdict(), regions=regions)
        self.db.transactions.table(name).put("a", ITEM)
        return name

    @contextmanager
    def refusing(self, name: str, reason: str) -> Iterator[None]:
        """Expect a refusal that leaves the table as it is."""

        def observe() -> Any:
            tables = self.db.transactions
            info, regions = tables.describe_table(name), tables.describe_regions(name).regions
            return info.state, info.spec, regions, [*tables.table(name).scan()]

        before = observe()
        with pytest.raises(Refused, match=reason):
            yield
        assert observe() == before


def redefine(**fields: Any) -> Change:
    return lambda spec: replace(load_definition(spec.metadata), **fields).to_spec()


class Embedded:
    """The Python client with an engine of its own."""

    def __init__(self, site: Site) -> None:
        self.site, self.db = site, site.db

    def call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> None:
        try:
            method(*arguments, **options)
        except InvalidRequest as error:
            raise Refused(str(error)) from None

    def create(self, name: str, definition: TableDefinition) -> None:
        self.call(self.db.transactions.create_table, name, **definition.to_spec()._asdict())

    def drop(self, name: str) -> None:
        self.call(self.db.transactions.drop_table, name)

    def alter(self, name: str, change: Change) -> None:
        self.call(self.db.transactions.alter_table, name, change, wait=False)

    def add_index(self, name: str, index: IndexDefinition) -> None:
        def add(spec: TableSpec) -> TableSpec:
            return redefine(indexes=(*load_definition(spec.metadata).indexes, index))(spec)

        self.alter(name, add)

    def leave_eu(self, name: str) -> None:
        self.call(self.db.transactions.move_table, name, "us:1", wait=False)

    def put(self, name: str, item: Any) -> None:
        self.call(self.db.transactions.table(name).put, "a", item)

    def put_plain(self, table: str, key: str) -> None:
        opened = self.db.strong(table) if is_transactional(table) else self.db.table(table)
        self.call(opened.put, key, "text")

    def delete_plain(self, table: str, key: str) -> None:
        opened = self.db.strong(table) if is_transactional(table) else self.db.table(table)
        self.call(opened.delete, key)

    def drop_plain(self, table: str) -> None:
        self.call(self.db.drop_table, table)


class Served(Embedded):
    """The Python client whose transactions run in the nodes."""

    def __init__(self, site: Site) -> None:
        self.site, self.db = site, site.served


class Released(Embedded):
    """As in the released clients, no check precedes the requests to the nodes."""

    def drop(self, name: str) -> None:
        async def drop() -> None:
            await TableLifecycle(self.db._database.transactions._engines.renew_local().engine).drop(
                name, None
            )

        self.call(self.db._connector.wait, drop)

    def leave_eu(self, name: str) -> None:
        command = "alter table", f"tx.{name}", {"regions": {"us": 1}}
        response = self.db._connector.wait(lambda: self.db._database.change_members(*command))
        if response.verdict == "refused":
            raise Refused(response.text)


class Grpc(Embedded):
    def call(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> None:
        try:
            method(*arguments, timeout=TIMEOUT_MS / 1000)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.INVALID_ARGUMENT:
                raise
            raise Refused(error.details()) from None

    @property
    def stub(self) -> Any:
        return TransactionsStub(self.site.channel)

    def render(self, spec: TableSpec) -> pb.TxTableSpec:
        spec = requests.convert_spec(spec, requests.encode)
        info = requests.TableInfo("", "", "active", 0, 0, spec, frozenset(), ())
        return asyncio.run(render_table(info)).spec

    def create(self, name: str, definition: TableDefinition) -> None:
        spec = self.render(definition.to_spec())
        self.call(self.stub.CreateTable, pb.TxCreateTableRequest(table=name, spec=spec))

    def drop(self, name: str) -> None:
        self.call(self.stub.DropTable, pb.TxDropTableRequest(table=name))

    def alter(self, name: str, change: Change) -> None:
        spec = self.render(change(self.db.transactions.describe_table(name).spec))
        self.call(self.stub.AlterTable, pb.TxAlterTableRequest(table=name, spec=spec))

    def leave_eu(self, name: str) -> None:
        regions = [pb.TxRegion(name="us", replicas=1)]
        self.call(self.stub.AlterTable, pb.TxAlterTableRequest(table=name, regions=regions))

    def put(self, name: str, item: Any) -> None:
        value = {"msgpack_value": encode_value(MSGPACK, item)}
        action = {"item": {"table": name, "key": b"a"}, "put": value}
        self.call(self.stub.Write, pb.TxWriteRequest(actions=[action]))

    def put_plain(self, table: str, key: str) -> None:
        item = {"table": table, "key": key.encode(), "value": b"text"}
        if is_transactional(table):
            put = strong_pb2_grpc.StrongKVStub(self.site.channel).Put
            self.call(put, strong_pb2.StrongPutRequest(**item))
        else:
            self.call(kv_pb2_grpc.KVStub(self.site.channel).Put, kv_pb2.PutRequest(**item))

    def delete_plain(self, table: str, key: str) -> None:
        item = {"table": table, "key": key.encode()}
        if is_transactional(table):
            put = strong_pb2_grpc.StrongKVStub(self.site.channel).Put
            self.call(put, strong_pb2.StrongPutRequest(**item))
        else:
            batch = kv_pb2.BatchPutRequest(table=table, writes=[{"key": key.encode()}])
            self.call(kv_pb2_grpc.KVStub(self.site.channel).BatchPut, batch)

    def drop_plain(self, table: str) -> None:
        self.call(TablesStub(self.site.channel).Drop, tables_pb2.DropTableRequest(name=table))


class Command:
    def __init__(self, site: Site) -> None:
        self.site = site

    def run(self, *words: str) -> None:
        options = ["--seeds", self.site.seeds, "--region", "us", "--timeout-ms", str(TIMEOUT_MS)]
        done = CliRunner().invoke(app, [*options, *words], catch_exceptions=False)
        if done.exit_code == 2 and "Usage:" not in done.stderr:
            raise Refused(done.stderr)
        assert done.exit_code == 0, done.output

    def create(self, name: str, definition: TableDefinition) -> None:
        self.run("table", "create", name, "--kind", "dynamodb", "--key", definition.keys[0][0])

    def drop(self, name: str) -> None:
        self.run("table", "drop", name, "--yes")

    def add_index(self, name: str, index: IndexDefinition) -> None:
        keys = ",".join(map(":".join, index.keys))
        self.run("table", "alter", name, "--index", f"{index.name}={keys}")

    def leave_eu(self, name: str) -> None:
        self.run("table", "alter", name, "regions=us:1")

    def put(self, name: str, item: Any) -> None:
        self.run("put", name, "a", dumps(item))

    def put_plain(self, table: str, key: str) -> None:
        self.run("put", table, key, "text")

    def delete_plain(self, table: str, key: str) -> None:
        self.run("delete", table, key)

    drop_plain = drop


class DynamoDB:
    def __init__(self, site: Site) -> None:
        self.site, self.ddb = site, site.ddb

    def call(self, method: Callable[..., Any], **request: Any) -> None:
        try:
            method(**request)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 400:
                raise
            raise Refused(str(error)) from None

    def create(self, name: str, definition: TableDefinition) -> None:
        key = definition.keys[0][0]
        self.call(
            self.ddb.create_table,
            TableName=name,
            KeySchema=[{"AttributeName": key, "KeyType": "HASH"}],
            AttributeDefinitions=build_types(**dict(definition.keys)),
            BillingMode="PAY_PER_REQUEST",
        )

    def drop(self, name: str) -> None:
        self.call(self.ddb.delete_table, TableName=name)

    def add_index(self, name: str, index: IndexDefinition) -> None:
        create = build_index(index.name, *(key for key, _ in index.keys))
        self.call(
            self.ddb.update_table,
            TableName=name,
            AttributeDefinitions=build_types(**dict(index.keys)),
            GlobalSecondaryIndexUpdates=[{"Create": create}],
        )

    def leave_eu(self, name: str) -> None:
        updates = [{"Delete": {"RegionName": "eu"}}]
        self.call(self.ddb.update_table, TableName=name, ReplicaUpdates=updates)

    def put(self, name: str, item: Any) -> None:
        self.call(self.ddb.put_item, TableName=name, Item=item)


NATIVE = (Embedded, Served, Grpc, Command)
ALL = (*NATIVE, DynamoDB)


def through(*interfaces: type) -> Any:
    return pytest.mark.parametrize("via", interfaces, indirect=True, ids=lambda each: each.__name__)


@asynccontextmanager
async def run_cluster() -> AsyncIterator[tuple[str, int]]:
    async with AsyncExitStack() as stack:
        config = dataclasses.replace(builtin(1, regions="us,eu"), partitions=8, timing=TIMING)
        cluster = await stack.enter_async_context(LocalCluster(config=config))
        me = cluster.config.node("us1")
        await stack.enter_async_context(run_servers(cluster.node("us1"), me))
        yield cluster.seeds, me.grpc_port


@pytest.fixture(scope="module")
def site(patient_nodes: None) -> Iterator[Site]:
    with ExitStack() as stack:
        cluster = BackgroundContext("cluster", run_cluster)
        seeds, port = cluster.start()
        stack.callback(cluster.stop)
        connect = partial(sync.connect, seeds, timeout_ms=TIMEOUT_MS, regions="us")
        db, served = stack.enter_context(connect()), stack.enter_context(connect())
        served.transactions.use_nodes()
        backups = stack.enter_context(temporary_backups())
        gateway = ThreadedGateway(seeds, backups=backups, timeout_ms=TIMEOUT_MS, regions="us")
        ddb = stack.enter_context(closing(create_client(stack.enter_context(gateway).endpoint)))
        channel = grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
        yield Site(seeds, db, served, stack.enter_context(channel), ddb, count())


@pytest.fixture
def via(request: pytest.FixtureRequest, site: Site) -> Any:
    return request.param(site)


@pytest.fixture(scope="module")
def full(site: Site) -> str:
    """A protected table with an index, a stream and a TTL attribute."""
    return site.create(replace(FULL, is_protected=True))


@pytest.fixture(scope="module")
def recovered(site: Site) -> str:
    return site.create(RECOVERED)


@pytest.fixture(scope="module")
def replicated(site: Site) -> str:
    """A global table of which only the replica in `eu` is protected."""
    replication = Replication(protection={"eu": True})
    return site.create(replace(PLAIN, replication=replication), "us:1,eu:1")


@contextmanager
def holding_backups() -> Iterator[None]:
    """Keep the backups that start within the block from finishing, and their requests short."""
    commit, released = TableArchive.commit, Event()

    async def commit_later(*arguments: Any) -> None:
        await asyncio.to_thread(released.wait, 60)
        await commit(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TableArchive, "commit", commit_later)
        for module in (on_demand, sources):
            patch.setattr(module, "WAIT_S", 0.0)
        try:
            yield
        finally:
            released.set()


@pytest.mark.rotating
@through(*ALL)
def test_a_table_is_created_indexed_written_and_dropped_whole(site: Site, via: Any) -> None:
    name, tables = f"whole{next(site.numbers)}", site.db.transactions
    via.create(name, PLAIN)
    via.add_index(name, BY_KIND)
    via.put(name, ITEM)
    spec, expected = tables.describe_table(name).spec, replace(PLAIN, indexes=(BY_KIND,))
    assert (load_definition(spec.metadata), spec.indexes) == (expected, expected.to_spec().indexes)
    assert read_items(site.ddb, name) == [ITEM]
    via.drop(name)
    assert name not in tables.list_tables()
    assert not [table for table in site.db.tables() if table.endswith(f".{name}")]


@through(*ALL, Released)
def test_a_protected_table_is_not_dropped(site: Site, via: Any, full: str) -> None:
    with site.refusing(full, "deletion protection"):
        via.drop(full)


@through(*ALL, Released)
def test_a_protected_replica_is_not_removed(site: Site, via: Any, replicated: str) -> None:
    with site.refusing(replicated, "replica in eu is protected"):
        via.leave_eu(replicated)
    with site.refusing(replicated, "protected against deletion|every region"):
        via.drop(replicated)


def test_altering_its_regions_does_not_remove_it_either(site: Site, replicated: str) -> None:
    regions = [{"region": "us", "replicas": 1}]
    order = tables_pb2.TableOrder(name=f"tx.{replicated}", fields={"regions": regions})
    with site.refusing(replicated, "replica in eu is protected"):
        Grpc(site).call(TablesStub(site.channel).Alter, order)
    with site.refusing(replicated, "replica in eu is protected"):
        Embedded(site).call(site.db.alter_table, replicated, regions="us:1")


@through(*NATIVE, Released)
def test_a_drop_does_not_skip_the_last_backup(site: Site, via: Any, recovered: str) -> None:
    with site.refusing(recovered, "point-in-time recovery"):
        via.drop(recovered)


def test_a_deletion_is_not_overtaken_while_it_takes_the_last_backup(site: Site) -> None:
    name = site.create(RECOVERED)
    with holding_backups():
        site.ddb.delete_table(TableName=name)
        for interface in (*NATIVE, Released):
            with site.refusing(name, "last backup"):
                interface(site).drop(name)
        for interface in ALL:
            with site.refusing(name, "DELETING"):
                interface(site).add_index(name, BY_KIND)
    poll(lambda: name not in site.db.transactions.list_tables())
    (last,) = site.ddb.list_backups(TableName=name, BackupType="SYSTEM")["BackupSummaries"]
    assert read_items(site.ddb, restore(site.ddb, last["BackupArn"])) == [ITEM]


def test_a_deletion_that_a_released_gateway_began_is_finished(site: Site) -> None:
    def as_released(spec: TableSpec) -> TableSpec:
        ((tag, text),) = spec.metadata["tags"].items()
        tags = {tag: text.replace(',"awaits_backup":true', "")}
        assert tags[tag] != text
        return spec._replace(metadata=spec.metadata | {"tags": tags})

    name = site.create(RECOVERED)
    with holding_backups():
        site.ddb.delete_table(TableName=name)
        Embedded(site).alter(name, as_released)
    poll(lambda: name not in site.db.transactions.list_tables())


def test_a_table_and_the_jobs_outlast_a_backup_in_progress(site: Site) -> None:
    name, store = site.create(PLAIN), site.db.transactions.table(jobs.TABLE)
    with holding_backups():
        site.ddb.create_backup(TableName=name, BackupName="nightly")
        store.put(jobs.OPEN, {"kind": "malformed"}, sort_key="0")
        for interface in ALL:
            with site.refusing(name, "in use by the backup"):
                interface(site).drop(name)
        for interface in NATIVE:
            with pytest.raises(Refused, match="unfinished"):
                interface(site).drop(jobs.TABLE)
        for interface in (Embedded, Served, Grpc):
            with pytest.raises(Refused, match="keep their jobs"):
                interface(site).alter(jobs.TABLE, lambda spec: spec._replace(metadata=None))
    poll(lambda: len([*store.query(jobs.OPEN)]) == 1)
    assert len(site.ddb.list_backups(TableName=name)["BackupSummaries"]) == 1
    store.delete(jobs.OPEN, sort_key="0")
    site.db.transactions.drop_table(jobs.TABLE)
    for interface in ALL:
        with pytest.raises(Refused, match="keep their jobs"):
            interface(site).create(jobs.TABLE, PLAIN)


@through(*ALL)
def test_an_invalid_definition_is_refused(site: Site, via: Any, full: str) -> None:
    for name, definition in (("ab", PLAIN), ("long-key", TableDefinition((("k" * 256, "S"),)))):
        with pytest.raises(Refused):
            via.create(name, definition)
        assert name not in site.db.transactions.list_tables()
    for index, reason in (
        (replace(BY_KIND, name="ab"), "3"),
        (replace(BY_KIND, name="other", keys=(("kind", "N"),)), "type S"),
        (replace(BY_KIND, name="other", keys=(("a", "S"), ("a", "S"))), "same name|different"),
    ):
        with site.refusing(full, reason):
            via.add_index(full, index)


HARMFUL: dict[str, Change] = {
    "recovery period": redefine(recovery=Recovery(0, {})),
    "1 to 35": redefine(recovery=Recovery(0, {"": 36})),
    "stream view": redefine(stream_view="EVERYTHING"),
    "overrides": redefine(replication=Replication(overrides={"us": {"GlobalSecondaryIndexes": 1}})),
    "capacity": redefine(capacity={"TableName": {}}),
    "reserved prefix": redefine(tags={"aws:owner": "me"}),
    "key attributes": redefine(keys=(("kind", "S"),)),
    "remain a DynamoDB table": lambda spec: spec._replace(metadata=None),
    "its indexes": lambda spec: spec._replace(indexes=(Index("other", Field(("kind",))),)),
    "its change_log": lambda spec: spec._replace(change_log=False),
    "its expiry": lambda spec: spec._replace(expiry=Field(("created", "N"), "number")),
}


@through(Embedded, Served, Grpc)
def test_a_spec_cannot_express_what_the_api_would_refuse(site: Site, via: Any, full: str) -> None:
    for reason, change in HARMFUL.items():
        with site.refusing(full, reason):
            via.alter(full, change)
    wait_until_active(site.ddb, full)


def test_a_native_table_does_not_become_a_dynamodb_table(site: Site) -> None:
    site.db.transactions.create_table("native")
    for interface in (Embedded, Served, Grpc):
        with site.refusing("native", "cannot become"):
            interface(site).alter("native", lambda _: PLAIN.to_spec())


@through(*ALL)
def test_a_malformed_item_is_refused(site: Site, via: Any, full: str) -> None:
    for item in (
        ITEM | {"total": {"N": "many"}},
        ITEM | {"kind": {"N": "1"}},
        ITEM | {"pk": {"N": "1"}},
        ITEM | {"set": {"SS": []}},
    ):
        with site.refusing(full, "."):
            via.put(full, item)
    assert read_items(site.ddb, full) == [ITEM]


@through(Embedded, Grpc, Command)
def test_the_tables_behind_a_table_are_not_written_or_dropped(
    site: Site, via: Any, full: str
) -> None:
    stored = [(f"{prefix}.{full}", "a") for prefix in ("tx", "tx-index", "tx-heads")]
    for table, key in (*stored, ("tx-catalog", f"{full}/"), ("tx-commits", "a")):
        for damage in (via.put_plain, via.delete_plain):
            with site.refusing(full, "internal table"):
                damage(table, key)
    for table in (f"tx.{full}", "tx-catalog"):
        with site.refusing(full, "transactional"):
            via.drop_plain(table)


@through(Embedded, Served)
def test_drop_table_of_the_database_respects_protection(site: Site, via: Any, full: str) -> None:
    with site.refusing(full, "protect"):
        via.drop_plain(full)


def test_a_plain_table_with_such_a_name_is_written(site: Site) -> None:
    site.db.transactions.create_table("neighbour")
    site.db.create_table("tx.mine", conflict_rule="strong")
    for interface in (Embedded, Grpc):
        interface(site).put_plain("tx.mine", interface.__name__)
    assert len([*site.db.strong("tx.mine", RAW).scan()]) == 2
