"""The `dynamo` command on transactional and DynamoDB tables, checked with boto3.

It runs on a secured node, as a user whose only grants are on the tables' own names.
"""

import json
import re
import shlex
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
import pytest
from drivers.ddb_clients import Client, create_client
from timing.generous_timeouts import TIMEOUT_MS, TIMING
from timing.polling import poll
from typer.testing import CliRunner, Result

from dynamo.config import builtin
from dynamo_client import sync, typed_values
from dynamo_client.cli import app
from dynamo_client.cli.output import format_context
from dynamo_client.transfer.export_files import JsonLinesWriter
from dynamo_client.transfer.rows import Row
from dynamo_ddb.gateway import Listener
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node.local.threaded import ThreadedCluster

pytestmark = pytest.mark.slow

ORDERS = "--kind dynamodb --key id --sort-key at:number --index by-status=status,total:number"
EXACT = "1.2345678901234567890123456789012345678"
EVERY_TYPE = {
    "id": {"B": b"\x00\xff=1"},
    "at": {"N": f"-{EXACT}"},
    "status": {"S": '=1+1\t"é"\r\n\x1b\u2028'},
    "total": {"N": "9" * 38 + "0" * 80},
    "sets": {"L": [{"SS": ["", "b"]}, {"NS": ["0.1", "2"]}, {"BS": [b"", b"\x80"]}]},
    "rest": {"M": {"S": {"NULL": True}, "$bytes": {"BOOL": False}, "e": {"M": {}}}},
}


@dataclass
class Site:
    seeds: str
    ca: str
    key: str
    root: sync.Database
    aws: Client
    names: Iterator[int]

    def run(self, line: str, stdin: str | None = None, status: int = 0) -> Result:
        words = ["--seeds", self.seeds, "--tls-ca", self.ca, "--timeout-ms", str(TIMEOUT_MS)]
        env = {"DYNAMO_ACCESS_KEY": self.key}
        done = CliRunner().invoke(
            app, [*words, *shlex.split(line)], stdin, env, catch_exceptions=False
        )
        assert done.exit_code == status, done.output
        return done

    def json(self, line: str, status: int = 0) -> Any:
        return json.loads(self.run(f"--json {line}", status=status).stdout)

    def create(self, options: str) -> str:
        name = f"table{next(self.names)}"
        self.root.security.grant("alice", "admin", name)
        self.run(f"table create {name} {options}")
        return name

    def watch(self, arguments: str) -> list[Any]:
        return [*map(json.loads, self.run(f"--json watch {arguments}").stdout.splitlines())]


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with ExitStack() as stack:
        config = replace(builtin(1), partitions=8, timing=TIMING)
        cluster = stack.enter_context(ThreadedCluster(config=config, secure=True))
        assert cluster.tls
        ca, waits = str(cluster.tls.ca), {"tls": cluster.tls, "connect_timeout_ms": TIMEOUT_MS}
        listener = Listener(https_cert=Path(ca).with_name("node.n1.crt"))
        gateway = stack.enter_context(ThreadedGateway(cluster.seeds, listener, **waits))
        root = stack.enter_context(sync.connect(cluster.seeds, timeout_ms=TIMEOUT_MS, **waits))
        root.security.create_role("alice")
        root.security.create_user("alice", roles=["alice"])
        key = root.security.create_key("alice").reveal()
        root.security.create_role("operator")
        root.security.grant("operator", "admin", "*")
        root.security.create_user("bob", roles=["operator"])
        bob = root.security.create_key("bob").reveal()
        aws = stack.enter_context(closing(create_client(gateway.endpoint, key=bob, ca=ca)))
        yield Site(cluster.seeds, ca, key, root, aws, count())


@pytest.fixture(scope="module")
def orders(site: Site) -> str:
    """A table that its tests only read."""
    name = site.create(f"{ORDERS} --stream --ttl-field expires")
    rows = "id,at,status,total\n" + "a,10,paid,5\na,9,paid,40\na,-1.50,,\nb,1,paid,-3\nb,2,new,1\n"
    site.run(f"import {name} -", rows)
    return name


def list_keys(page: Any) -> str:
    return " ".join(f"{item['key']}/{item['sort_key']}" for item in page["items"])


def test_a_table_is_described_and_listed_by_its_own_name(site: Site, orders: str) -> None:
    described = site.json(f"table describe {orders}")
    assert (described["table"], described["kind"], described["n"]) == (orders, "dynamodb", 1)
    assert (described["ttl_field"], described["stream"]["state"]) == ("expires", "enabled")
    assert described["indexes"][0]["sort_key"] == {"name": "total", "type": "number"}
    table = site.aws.describe_table(TableName=orders)["Table"]
    assert [each["AttributeName"] for each in table["KeySchema"]] == ["id", "at"]
    assert table["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE"

    site.root.transactions.create_table("private")
    for text in (site.run("table list").stdout, site.run("get typo k", status=2).stderr):
        assert (orders in text, "tx." in text, "tx-" in text) == (True, False, False)
    assert "private" not in site.run("table list").stdout
    assert "tx-catalog" in site.run("table list --all").stdout
    listed = site.json("table list")
    assert f"tx.{orders}" in listed["tables"]
    assert listed["transactional"][orders]["indexes"] == described["indexes"]
    for line in ("get private k", "scan private", "export private -", "table drop private --yes"):
        assert "private" in site.run(line, status=1).stderr


def test_queries_order_numbers_and_page_through_an_index(site: Site, orders: str) -> None:
    assert list_keys(site.json(f"query {orders} a")) == "a/-1.5 a/9 a/10"
    assert list_keys(site.json(f"query {orders} a --from 0 --to 1e1")) == "a/9"
    paid = f"query {orders} paid --index by-status"
    assert list_keys(site.json(f"{paid} --reverse --from -3")) == "a/9 a/10 b/1"
    first = site.json(f"{paid} --limit 2")
    rest = site.json(f"{paid} --after {first['cursor']}")
    assert (list_keys(first), list_keys(rest), rest["cursor"]) == ("b/1 a/10", "a/9", None)
    assert len(site.json(f"scan {orders} --index by-status")["items"]) == 4
    lines = site.run(f"scan {orders}").stdout.splitlines()
    assert 'a\t-1.5\t{"id": {"S": "a"}, "at": {"N": "-1.5"}}' in lines


@pytest.mark.parametrize(
    "kind", ["transactional", pytest.param("dynamodb --key id", marks=pytest.mark.long)]
)
def test_an_index_key_of_several_fields(site: Site, kind: str) -> None:
    name = site.create(f"--kind {kind} --index wide=shop+floor:number,day+hour:number")
    for id, day, hour in [("a", "mon", 17), ("b", "mon", 9), ("c", "tue", 1)]:
        value = json.dumps({"shop": "s", "floor": 1, "day": day, "hour": hour})
        site.run(f"put {name} {id} '{value}' --json-value")
    keys = "shop (string) + floor (number), sorted by day (string) + hour (number)"
    assert keys in site.run(f"table describe {name}").stdout
    wide = f"""query {name} '["s", 1.0]' --index wide"""
    assert list_keys(site.json(f"{wide} --prefix mo")) == "b/ a/"
    assert list_keys(site.json(f"""{wide} --from '["mon", 10]'""")) == "a/ c/"
    first = site.json(f"{wide} --limit 1 --to tue")
    assert list_keys(site.json(f"{wide} --to tue --after {first['cursor']}")) == "a/"
    for line, named in [
        (f"query {name} s --index wide", "each of shop, floor"),
        (f"""{wide} --from '["mon", null]'""", "the first of day, hour"),
        (f"""{wide} --prefix '["mon", 1]'""", "no prefix"),
        (f"table alter {name} --index more=a+b+c+d+e", "up to 4"),
        (f"table alter {name} --index more=a+", "up to 4"),
    ]:
        assert named in site.run(line, status=2).stderr


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("get {} a", "sort key at"),
        ("get {} a --sort-key x", "at must be a number"),
        ("put {} a text --sort-key 1", "must be JSON"),
        ("put {} a [1] --sort-key 1", "JSON object"),
        ("""put {} a '{"id": "b", "at": 1}'""", "the key id"),
        ("""put {} a '{"at": 1, "total": "many"}'""", "'total'"),
        ("""put {} a '{"at": 1, "x": NaN}'""", "'x'"),
        ("""put {} a '{"at": 1, "x": 1e99999999999999999999}'""", "out of range"),
        ("""put {} a '{"at": 1, "x": {"S": "s"}}'""", "others are not"),
        ("""put {} a '{"status": {"N": "1"}}' --sort-key 1""", "Index Key status"),
        ("put {} a {} --sort-key 1 --ttl 1h", "set expires"),
        ("delete {} a --sort-key 9 --if-version 3", "--if-version"),
        ("query {} a --prefix 1", "no prefix"),
        ("query {} a --index nope", "by-status"),
        ("query {} a --after AAAA", "invalid cursor"),
        ("watch {} --cursor AAAA", "invalid cursor"),
        ("watch {} --group g --cursor AAAA", "omit --cursor"),
        ("touch {} a", "is a transactional table"),
        ("import {} - --key other", "omit --key"),
        ("table alter {} --index other=total:string", "total:N"),
        ("table alter {} --no-stream --drop-index nope", "nope"),
        ("table alter {} --index other=total:float", "string, number or binary"),
        ("table alter {} --index other=total:number,", "NAME=KEY"),
        ("table alter {} --ttl-field ends:string", "must name a number"),
        ("table alter {} ttl=1h", "use --ttl-field"),
        ("table create {} --kind transactional --index other=a..b", "empty part"),
        ("table create {} --kind dynamodb", "--key"),
        ("table create {} --stream", "--kind"),
        ("scan cart --index i", "no indexes"),
    ],
)
def test_bad_input_is_named_and_changes_nothing(
    site: Site, orders: str, line: str, named: str
) -> None:
    def observe() -> Any:
        items = list(site.root.transactions.table(orders).scan())
        return items, site.root.transactions.describe_table(orders).generation

    before = observe()
    assert named in site.run(line.replace("{}", orders, 1), "", status=2).stderr
    assert observe() == before


def test_puts_and_deletes_reach_boto3_and_the_stream(site: Site) -> None:
    name = site.create(f"{ORDERS} --stream")
    site.run(f"""put {name} a '{{"total": {EXACT}, "tags": [true, null]}}' --sort-key 01.0""")
    key = {"id": {"S": "a"}, "at": {"N": "1"}}
    item = key | {"total": {"N": EXACT}, "tags": {"L": [{"BOOL": True}, {"NULL": True}]}}
    assert site.aws.get_item(TableName=name, Key=key)["Item"] == item
    printed = site.run(f"get {name} a --sort-key 1").stdout
    assert json.loads(printed) == item
    assert site.json(f"put {name} a {{}} --sort-key 1 --if-version 0", status=1)["value"] == item

    log = site.root.transactions.describe_table(name).log
    poll(lambda: any(site.root.transactions.log_position(log, at) for at in range(log.shards)))
    watched = site.run(f"watch {name} --existing --limit 1")
    assert (watched.stdout, "--cursor" in watched.stderr) == (f"a\t1\t{printed}", False)
    start = _encode_start(site, name)
    site.run(f"delete {name} a --sort-key 1")
    site.run(f"delete {name} a --sort-key 1", status=3)
    site.run(f"put {name} a -", printed)
    changes = site.watch(f"{name} --cursor {start} --limit 2")
    assert [(each["old"], each["values"]) for each in changes] == [(None, [item]), (item, [])]
    site.run(f"table alter {name} --no-stream --wait")
    (last,) = site.watch(f"{name} --cursor {changes[-1]['cursor']}")
    assert (last["key"], last["sort_key"], last["values"]) == ("a", "1", [item])
    assert "--stream" in site.run(f"watch {name}", status=2).stderr


def _encode_start(site: Site, name: str) -> str:
    """Return the cursor that a watch would have had before the first change."""
    log = site.root.transactions.describe_table(name).log
    return format_context(msgspec.msgpack.encode((log.id, [0] * log.shards)))


@pytest.fixture(scope="module")
def typed(site: Site) -> tuple[str, str]:
    """A table with an item of every type, and an empty one of the same definition."""
    options = f"{ORDERS} --key id:binary --stream"
    source, copy = site.create(options), site.create(options)
    site.aws.put_item(TableName=source, Item=EVERY_TYPE)
    return source, copy


@pytest.mark.parametrize("extension", ["jsonl", "json.gz", "csv", "parquet"])
def test_an_export_round_trips_exactly(
    site: Site, typed: tuple[str, str], tmp_path: Path, extension: str
) -> None:
    (source, copy), file = typed, tmp_path / f"items.{extension}"
    site.aws.delete_item(TableName=copy, Key={name: EVERY_TYPE[name] for name in ("id", "at")})
    assert site.json(f"export {source} {file}")["items"] == 1
    assert site.json(f"import {copy} {file}")["items"] == 1
    assert [path.name for path in tmp_path.iterdir()] == [file.name]
    found = site.aws.query(
        TableName=copy,
        IndexName="by-status",
        KeyConditionExpression="#s = :s",
        ExpressionAttributeNames={"#s": "status"},
        ExpressionAttributeValues={":s": EVERY_TYPE["status"]},
    )
    assert found["Items"] == [EVERY_TYPE]
    (item,) = site.json(f"scan {copy}")["items"]
    assert (item["key"], item["sort_key"]) == (b64encode(b"\x00\xff=1").decode(), f"-{EXACT}")


def test_an_id_supplies_the_partition_key_that_its_row_lacks(site: Site) -> None:
    name = site.create("--kind dynamodb --key key:number")
    rows = '{"rows": {"1": {"value": 5}, "2": {"value": {"N": "6"}}, "x": {"key": 3, "value": 7}}}'
    site.run(f"import {name} -", rows)
    items = site.aws.scan(TableName=name, ConsistentRead=True)["Items"]
    expected = {"1": "5", "2": "6", "3": "7"}
    assert {item["key"]["N"]: item["value"]["N"] for item in items} == expected


def test_an_import_streams_only_changes_and_names_a_bad_line(site: Site) -> None:
    name = site.create("--kind dynamodb --key key:number --stream")
    rows = f'{{"key": 1, "value": {EXACT}}}\n'
    site.run(f"import {name} -", rows)
    site.run(f"import {name} -", rows)
    failed = site.run(f"import {name} -", '{"Item": {"key": {"N": "2"}}}\n{"id": 3}', status=2)
    assert re.search(r"--skip 1\n.*line 2: .*`key`", failed.stderr)
    site.run(f"table alter {name} --no-stream --wait")
    log = site.root.transactions.list_logs(name)[0]
    pages = [site.root.transactions.read_log(log, shard) for shard in range(log.shards)]
    streamed = sorted((each.new for page in pages for each in page.records), key=len)
    assert streamed == [{"key": {"N": "2"}}, {"key": {"N": "1"}, "value": {"N": EXACT}}]


def test_declared_types_reach_numeric_indexes_and_typed_readers(site: Site) -> None:
    @dataclass
    class Product:
        price: Decimal
        stock: int

    rows, types = "id;price;stock\ntea;265,0;7\n", "--type price=decimal --type stock=int"
    name = site.create("--kind transactional --index by-price=price:number")
    site.run(f"import {name} -", rows, status=2)
    site.run(f"import {name} - {types}", rows)
    assert site.root.transactions.table(name, typed_values.typed(Product)).get("tea") == Product(
        Decimal(265), 7
    )
    name = site.create("--kind dynamodb --key id --index by-price=price:number")
    site.run(f"import {name} - {types}", rows)
    assert site.aws.scan(TableName=name, IndexName="by-price")["Items"] == [
        {"id": {"S": "tea"}, "price": {"N": "265"}, "stock": {"N": "7"}}
    ]


def test_a_transactional_table_from_creation_to_its_drop(site: Site, tmp_path: Path) -> None:
    name, file = site.create("--kind transactional"), tmp_path / "items.jsonl"
    value = {"owner": {"age": 30}, "price": Decimal("1.50"), "raw": b"\xff"}
    site.root.transactions.table(name).put(b"\xfe", value, sort_key="s")
    site.run(f"""put {name} k '{{"owner": {{"age": 4}}}}' --json-value""")
    assert site.json(f"get {name} k")["value"] == {"owner": {"age": 4}}
    altered = site.json(f"table alter {name} --index by-age=owner.age:number --ttl-field until")
    assert (altered["ttl_field"], altered["indexes"][0]["name"]) == ("until", "by-age")
    assert site.json(f"table alter {name} --wait")["backfill"] is None
    assert site.run(f"query {name} 4.0 --index by-age").stdout == 'k\t\t{"owner": {"age": 4}}\n'

    site.run(f"export {name} {file}")
    site.run(f"table drop {name}", status=1)
    site.run(f"table drop {name} --yes")
    site.run(f"table create {name} --kind transactional --index by-age=owner.age:number")
    site.run(f"import {name} {file}")
    found = site.root.transactions.table(name).query_index("by-age", 30)
    assert list(found) == [(b"\xfe", b"s", value)]
    for row, named in [
        ('"values": [1, 2]', "siblings"),
        ('"value": 1, "ttl": "1h"', "--ignore-ttl"),
        ('"value": null', "null"),
        ('"base64": ["wQ=="]', "raw bytes"),
        ('"value": {"owner": {"age": "old"}}', "owner.age"),
    ]:
        problem = site.run(f"import {name} -", f'{{"key": "x", {row}}}', status=2).stderr
        assert ("line 1" in problem, named in problem) == (True, True)


@pytest.mark.parametrize("extension", ["jsonl", "csv"])
def test_an_export_resumes_only_in_the_same_order(
    site: Site, orders: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, extension: str
) -> None:
    def stop_at_two(writer: JsonLinesWriter, row: Row) -> None:
        if len(written) == 2:
            raise OSError(28, "No space left on device")
        written.append(row)
        write(writer, row)

    write = JsonLinesWriter.write
    written: list[Row] = []
    whole, file = tmp_path / f"whole.{extension}", tmp_path / f"resumed.{extension}"
    site.run(f"export {orders} {whole}")
    with monkeypatch.context() as patch:
        patch.setattr(JsonLinesWriter, "write", stop_at_two)
        assert "--resume" in site.run(f"export {orders} {file}", status=2).stderr
    order = Path(f"{file}.partial.order")
    saved = order.read_text()
    order.write_text(str(int(saved) + 1))
    assert "another order" in site.run(f"export {orders} {file} --resume", status=2).stderr
    order.write_text(saved)
    assert site.json(f"export {orders} {file} --resume")["items"] == 3
    assert file.read_bytes() == whole.read_bytes()


def test_deletion_protection_and_a_plain_table_of_the_same_name(site: Site) -> None:
    name = site.create("--kind dynamodb --key id")
    site.aws.update_table(TableName=name, DeletionProtectionEnabled=True)
    assert "deletion protection" in site.run(f"table drop {name} --yes", status=2).stderr
    site.run(f"put {name} k {{}}")
    site.root.security.grant("alice", "read", f"tx:{name}")
    site.root.security.revoke("alice", "admin", name)
    site.root.create_table(name)
    site.root.security.grant("alice", "admin", name)
    site.run(f"get {name} k", status=3)
    assert site.json(f"get tx:{name} k")["value"] == {"id": {"S": "k"}}
    assert f"tx:{name}" in site.run("table list").stdout
    assert site.json(f"table alter tx:{name} n=1", status=1)["error"] == "permission denied"
    assert f"pass to the table tx:{name}" in site.run(f"table drop {name}", status=1).stderr


def test_a_table_administrator_may_change_only_n(site: Site, orders: str) -> None:
    assert "already has" in site.run(f"table alter {orders} n=1", status=2).stderr
    for line in (f"{orders} n=1 value_bytes_max=9", f"tx-index.{orders} n=1", "tx-catalog n=1"):
        assert site.json(f"table alter {line}", status=1)["error"] == "permission denied"
    denial = site.run(f"table alter {orders} compression=zstd", status=1).stderr
    assert ("all tables" in denial, "tx." in denial) == (True, False)


def test_a_direct_grant_does_not_resize_a_table_of_that_name(site: Site) -> None:
    site.root.transactions.create_table("tx.gone")
    site.root.security.grant("alice", "admin", "tx.gone")
    assert site.json("table alter tx.tx.gone n=1", status=1)["error"] == "permission denied"
    site.root.transactions.drop_table("tx.gone")


@pytest.mark.parametrize(
    "kind", ["transactional", pytest.param("dynamodb --key id", marks=pytest.mark.long)]
)
def test_a_ttl_field_may_have_its_type(site: Site, kind: str) -> None:
    name = site.create(f"--kind {kind} --ttl-field expires:number")
    assert site.json(f"table describe {name}")["ttl_field"] == "expires"
    assert site.json(f"table alter {name} --ttl-field ''")["ttl_field"] is None


def test_watch_waits_until_the_stream_is_enabled(site: Site) -> None:
    name = site.create("--kind transactional")
    site.run(f"put {name} k v")
    site.run(f"table alter {name} --stream")
    assert site.watch(f"{name} --existing --limit 1")[0]["values"] == ["v"]
    assert site.json(f"table describe {name}")["stream"]["state"] == "enabled"


def test_batches_of_a_transactional_table(site: Site) -> None:
    name = site.create("--kind transactional --ttl-field until")
    lines = [{"key": f"k{at}", "value": {"n": at}} for at in range(110)]
    lines[0]["value"] = {"until": 4_000_000_000}
    assert (
        site.run(f"batch-put {name}", "\n".join(map(json.dumps, lines))).stdout == "110 applied\n"
    )
    keys = " ".join(str(line["key"]) for line in lines)
    *found, missing = site.json(f"batch-get {name} {keys} none", status=3)["results"]
    assert [each["values"] for each in found] == [[line["value"]] for line in lines]
    assert (found[0]["expires_at"][:4], missing["found"]) == ("2096", False)

    absent = '{"key": "k1", "value": 0, "if_version": 0}'
    (refused,) = json.loads(site.run(f"--json batch-put {name}", absent, 1).stdout)["results"]
    assert (refused["outcome"], refused["values"]) == ("not applied", [{"n": 1}])
    first = '{"key": "new", "value": 0}\n'
    for field in '"ttl": "1h"', '"if_version": 3', '"context": "AZQBgaxu"':
        site.run(f"batch-put {name}", f'{first}{{"key": "new", "value": 0, {field}}}', 2)
    site.run(f"get {name} new", status=3)


def test_batches_of_a_dynamodb_table_keep_exact_numbers(site: Site) -> None:
    name = site.create("--kind dynamodb --key id:number")
    site.run(f"batch-put {name}", f'{{"key": "7", "value": {{"total": {EXACT}}}}}')
    item = site.aws.get_item(TableName=name, Key={"id": {"N": "7"}})["Item"]
    assert item == {"id": {"N": "7"}, "total": {"N": EXACT}}
    (found,) = site.json(f"batch-get {name} 7")["results"]
    assert found["values"] == [site.json(f"get {name} 7")["value"]]
    assert site.run(f"batch-get {name} 7").stdout == "7: " + site.run(f"get {name} 7").stdout
    assert site.run(f"batch-delete {name} 7 8").stdout == "2 applied\n"
    site.run(f"get {name} 7", status=3)
