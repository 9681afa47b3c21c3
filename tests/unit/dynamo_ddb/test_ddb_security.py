"""SigV4, grants and TLS on a secured cluster, and the limits of an unsecured gateway."""

import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import uuid4

import pytest
from botocore.exceptions import ClientError
from drivers.ddb_backups import (
    back_up,
    build_import,
    export,
    read_items,
    run_import,
    serve_bucket,
    set_recovery,
    wait_until_active,
)
from drivers.ddb_clients import Client, create_client, create_table, placeholders, refused, wire
from structlog.testing import capture_logs
from timing.polling import poll

from dynamo.errors import Code, Failure
from dynamo.model.types import NodeId
from dynamo.ring.ring import Member
from dynamo_client import RAW, AccessDenied, InvalidRequest, Table, Tls, sync
from dynamo_ddb.auth import authenticator, sigv4
from dynamo_ddb.auth.denials import DenialReporter
from dynamo_ddb.errors import AccessDeniedException
from dynamo_ddb.gateway import Listener
from dynamo_ddb.http.server import HttpServer
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

TABLE = "_Orders.2026"


class Secured(NamedTuple):
    cluster: ThreadedCluster
    root: sync.Database
    endpoint: str
    ca: str
    log_in: Callable[[str], Client]

    def create_key(self, access: Any, table: str, prefix: str = "") -> str:
        """Return the key of a new user with one grant."""
        name = f"u{uuid4().hex[:8]}"
        self.root.security.create_role(name)
        self.root.security.grant(name, access, table, prefix=prefix)
        self.root.security.create_user(name, roles=[name])
        return self.root.security.create_key(name).reveal()


@pytest.fixture(scope="module")
def secured(patient_nodes: None) -> Iterator[Secured]:
    with ExitStack() as stack:
        cluster = stack.enter_context(ThreadedCluster(1, secure=True))
        assert cluster.tls
        ca = str(cluster.tls.ca)
        listener = Listener(https_cert=Path(ca).with_name("node.n1.crt"))
        gateway = stack.enter_context(ThreadedGateway(cluster.seeds, listener, tls=cluster.tls))
        root = stack.enter_context(sync.connect(cluster.seeds, tls=cluster.tls))

        def log_in(key: str) -> Client:
            return stack.enter_context(closing(create_client(gateway.endpoint, key=key, ca=ca)))

        running = Secured(cluster, root, gateway.endpoint, ca, log_in)
        create_table(log_in(running.create_key("admin", TABLE)), TableName=TABLE)
        yield running


def test_denials_reach_the_audit_log_without_secrets_or_item_keys(secured: Secured) -> None:
    key = secured.create_key("write", TABLE, "eu/")
    key_id, _, secret = key.partition(":")
    user = secured.root.security.derive_signing_key(key_id, "any/scope")["owner"]
    calls = build_calls(secured.log_in(key), "us/1")
    for call in (
        calls["write put"],
        calls["read statements"],
        secured.log_in(key + "x").list_tables,
        secured.log_in(f"{secret}:{key_id}").describe_limits,
    ):
        with pytest.raises(ClientError):
            call()

    def read_denials() -> list[Any]:
        entries = secured.root.security.read_audit("n1", "denials")
        return entries if any("DescribeLimits" in entry.action for entry in entries) else []

    entries = poll(read_denials)[-4:]
    assert all(entry.address.startswith("127.0.0.1:") for entry in entries)
    subject = f"access to this key of table {TABLE}"
    assert [(entry.user, entry.action, entry.detail) for entry in entries] == [
        (user, "dynamodb PutItem", f"{user} has no write {subject}"),
        (user, "dynamodb BatchExecuteStatement", f"{user} has no read {subject}"),
        ("", "dynamodb ListTables", f"the signature of access key {key_id} is wrong"),
        ("", "dynamodb DescribeLimits", "access key (malformed id) is unknown or revoked"),
    ]


def test_sts_names_the_user_of_a_valid_key_only(secured: Secured) -> None:
    key = secured.create_key("read", TABLE)
    user = secured.root.security.derive_signing_key(key.partition(":")[0], "any/scope")["owner"]
    with closing(create_client(secured.endpoint, "sts", key, secured.ca)) as sts:
        assert sts.get_caller_identity()["Arn"].endswith(f":user/{user}")
    for wrong, code in ((key + "x", "SignatureDoesNotMatch"), ("a:b", "InvalidClientTokenId")):
        with (
            closing(create_client(secured.endpoint, "sts", wrong, secured.ca)) as sts,
            refused(code),
        ):
            sts.get_caller_identity()


async def test_denials_are_bounded_and_wait_for_a_node() -> None:
    reports: list[tuple[int, int]] = []

    async def report_denials(rows: list[Any], *, omitted: int) -> None:
        reports.append((len(rows), omitted))
        if len(reports) == 1:
            raise Failure(Code.NOT_SERVING, "no node is reachable").error()

    database: Any = SimpleNamespace(security=SimpleNamespace(report_denials=report_denials))
    reporter = DenialReporter(database)
    for number in range(100):
        reporter.add("", "127.0.0.1:1", "Scan", AccessDeniedException(f"cause {number // 2}"))
    for _ in range(3):
        await reporter.flush()
    assert reports == [(20, 80), (20, 80)]


@pytest.mark.parametrize("hosts", ["aa", "ab"])
async def test_a_gateway_trusts_its_own_clock_only_for_a_cluster_on_one_host(
    hosts: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = [Member(NodeId(f"n{at}"), host, "", 1.0) for at, host in enumerate(hosts)]
    view = SimpleNamespace(ring=SimpleNamespace(members=members))
    is_recent = authenticator.Authenticator(SimpleNamespace(view=lambda: view))._is_recent
    monkeypatch.setattr(authenticator, "now_s", lambda: time.time() - 7200)
    verdicts = [is_recent(time.time() - age_s) for age_s in (7200, 3600, 0)]
    assert verdicts == [True, False, hosts == "aa"]


def test_only_an_intact_recent_signature_of_a_valid_key_is_accepted(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authenticator, "SIGNER_TTL_S", 0)
    monkeypatch.setattr(authenticator, "SIGNERS_MAX", 1)
    key = secured.create_key("read", TABLE)
    client = secured.log_in(key)
    assert client.list_tables()["TableNames"] == [TABLE]
    with refused("UnrecognizedClientException"):
        secured.log_in("dummy:dummy").list_tables()
    with refused("InvalidSignatureException"):
        secured.log_in(key + "x").list_tables()
    with monkeypatch.context() as patch, refused("InvalidSignatureException", "expired"):
        patch.setattr(sigv4, "CLOCK_SKEW_S", -1)
        client.list_tables()
    tampering: list[tuple[Callable[..., None], str]] = [
        (lambda request, **_: setattr(request, "body", b"[]"), "InvalidSignatureException"),
        (
            lambda request, **_: request.headers.update({"X-Amz-Target": "DynamoDB_20120810.Scan"}),
            "InvalidSignatureException",
        ),
        (
            lambda request, **_: request.headers.__delitem__("Authorization"),
            "MissingAuthenticationTokenException",
        ),
    ]
    for tamper, error in tampering:
        client.meta.events.register("before-send", tamper)
        with refused(error):
            client.list_tables()
        client.meta.events.unregister("before-send", tamper)
    secured.root.security.revoke_key(key)
    with refused("UnrecognizedClientException"):
        client.list_tables()


def build_calls(client: Client, pk: str) -> dict[str, Callable[[], Any]]:
    key = wire(pk=pk)
    item = {"TableName": TABLE, "Key": key}
    arn = f"arn:aws:dynamodb:eu-west-1:123456789012:table/{TABLE}"
    select = {"Statement": f"SELECT * FROM \"{TABLE}\" WHERE pk = '{pk}'"}
    delete = {"Statement": f"DELETE FROM \"{TABLE}\" WHERE pk = '{pk}'"}
    condition = {
        "KeyConditionExpression": "pk = :pk",
        "ExpressionAttributeValues": placeholders(pk=pk),
    }

    def batch(statement: dict[str, str]) -> None:
        (response,) = client.batch_execute_statement(Statements=[statement])["Responses"]
        if "Error" in response:
            raise ClientError({"Error": {"Code": response["Error"]["Code"] + "Exception"}}, "")

    return {
        "read get": lambda: client.get_item(**item),
        "read by ARN": lambda: client.get_item(TableName=arn, Key=key),
        "read query": lambda: client.query(TableName=TABLE, **condition),
        "read batch": lambda: client.batch_get_item(RequestItems={TABLE: {"Keys": [key]}}),
        "read transaction": lambda: client.transact_get_items(TransactItems=[{"Get": item}]),
        "read statement": lambda: client.execute_statement(**select),
        "read statements": lambda: batch(select),
        "scan": lambda: client.scan(TableName=TABLE),
        "scan statement": lambda: client.execute_statement(Statement=f'SELECT * FROM "{TABLE}"'),
        "write put": lambda: client.put_item(TableName=TABLE, Item=key),
        "write update": lambda: client.update_item(**item),
        "write delete": lambda: client.delete_item(**item),
        "write batch": lambda: client.batch_write_item(
            RequestItems={TABLE: [{"DeleteRequest": {"Key": key}}]}
        ),
        "write transaction": lambda: client.transact_write_items(TransactItems=[{"Delete": item}]),
        "write statement": lambda: client.execute_statement(**delete),
        "write statements": lambda: batch(delete),
        "write statement transaction": lambda: client.execute_transaction(
            TransactStatements=[delete]
        ),
        "admin create": lambda: create_table(client, TableName=TABLE),
        "admin update": lambda: client.update_table(TableName=TABLE, TableClass="STANDARD"),
        "admin tag": lambda: client.tag_resource(ResourceArn=arn, Tags=[]),
        "admin untag": lambda: client.untag_resource(ResourceArn=arn, TagKeys=[]),
        "admin ttl": lambda: client.update_time_to_live(
            TableName=TABLE, TimeToLiveSpecification={"Enabled": True, "AttributeName": "a"}
        ),
        "admin delete": lambda: client.delete_table(TableName=TABLE),
    }


@pytest.mark.parametrize(
    ("grant", "pk", "allowed"),
    [
        (("admin", "other"), "eu/1", ()),
        (("read", TABLE), "eu/1", ("read", "scan")),
        (("write", "*"), "eu/1", ("read", "scan", "write")),
        (("write", TABLE, "eu/"), "eu/1", ("read", "write")),
        (("write", TABLE, "eu/"), "us/1", ()),
    ],
)
def test_grants_apply_to_every_way_of_reaching_an_item(
    secured: Secured, grant: tuple[str, ...], pk: str, allowed: tuple[str, ...]
) -> None:
    for name, call in build_calls(secured.log_in(secured.create_key(*grant)), pk).items():
        if name.startswith(allowed):
            call()
        else:
            with refused("AccessDeniedException"):
                call()


def test_a_grant_for_a_dynamodb_table_opens_no_table_of_the_store(secured: Secured) -> None:
    key = secured.create_key("admin", TABLE)
    with sync.connect(secured.cluster.seeds, tls=Tls(secured.ca), access_key=key) as db:
        tables = [db.strong(name) for name in (f"tx.{TABLE}", "tx-catalog", "tx-commits")]
        for table in tables:
            with pytest.raises(AccessDenied):
                table.put("0", "forged")
        with pytest.raises(AccessDenied):  # as a released client, which has no check of its own
            db._connector.wait(lambda: Table.put(db._database.table("tx-tokens"), "0", "forged"))


def test_a_stream_needs_read_access_to_the_whole_table(secured: Secured) -> None:
    arn = f"arn:aws:dynamodb:eu-west-1:123456789012:table/{TABLE}/stream/2026"
    key = secured.create_key("write", TABLE, "eu/")
    with closing(create_client(secured.endpoint, "dynamodbstreams", key, secured.ca)) as streams:
        with refused("AccessDeniedException"):
            streams.describe_stream(StreamArn=arn)
        with refused("AccessDeniedException"):
            streams.get_records(ShardIterator=f"{arn}|0||0")


def test_a_users_rate_limit_applies(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    key = secured.create_key("read", TABLE)
    user = secured.root.security.derive_signing_key(key.partition(":")[0], "any/scope")["owner"]
    secured.root.security.limit_user(user, 3)
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(authenticator, "time", clock)
    client = secured.log_in(key)
    for _ in range(3):
        client.describe_limits()
    with refused("ThrottlingException"):
        client.describe_limits()


def test_metrics_need_a_key_and_health_does_not(secured: Secured) -> None:
    key, context = secured.create_key("read", TABLE), ssl.create_default_context(cafile=secured.ca)
    host = secured.endpoint.removeprefix("https://")
    with closing(HTTPSConnection(host, context=context, timeout=30)) as connection:
        for path, token, status in (
            ("/health", "", 200),
            ("/metrics", "", 400),
            ("/metrics", key + "x", 400),
            ("/metrics", key, 200),
        ):
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            assert (response.status, bool(response.read())) == (status, True)


@pytest.fixture
def no_listening(monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if a check is broken, these tests must not open a port beyond loopback."""
    monkeypatch.delattr(HttpServer, "start")


@pytest.mark.usefixtures("no_listening")
def test_a_gateway_needs_an_administrator_and_tls_beyond_loopback(secured: Secured) -> None:
    seeds, key = secured.cluster.seeds, secured.create_key("write", "*")
    with pytest.raises(AccessDenied), ThreadedGateway(seeds, tls=Tls(secured.ca), access_key=key):
        pass
    exposed = ThreadedGateway(seeds, Listener("0.0.0.0"), tls=secured.cluster.tls)
    with pytest.raises(InvalidRequest, match="--https-cert"), exposed:
        pass


@pytest.mark.usefixtures("no_listening")
@pytest.mark.parametrize("host", ["0.0.0.0", "::", ""])
def test_an_unsecured_gateway_stays_on_loopback(host: str) -> None:
    with ThreadedCluster(1) as cluster:
        exposed = ThreadedGateway(cluster.seeds, Listener(host, allows_http=True))
        with pytest.raises(InvalidRequest, match="any key"), exposed:
            pass


def test_only_an_unsecured_gateway_may_be_opened_to_anyone(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    start, hosts = HttpServer.start, []

    async def start_on_loopback(self: HttpServer, host: str, *rest: Any, **options: Any) -> int:
        hosts.append(host)
        return await start(self, "127.0.0.1", *rest, **options)

    monkeypatch.setattr(HttpServer, "start", start_on_loopback)
    listener = Listener("0.0.0.0", allows_unauthenticated=True)
    with (
        ThreadedCluster(1) as cluster,
        capture_logs() as logs,
        ThreadedGateway(cluster.seeds, listener),
    ):
        assert any("no authentication" in each["event"] for each in logs)
    contradictory = ThreadedGateway(secured.cluster.seeds, listener, tls=secured.cluster.tls)
    with pytest.raises(InvalidRequest, match="has authorization"), contradictory:
        pass
    assert hosts == ["0.0.0.0"]


def test_a_deleted_tables_stream_and_tags_stay_with_its_owner(secured: Secured) -> None:
    name, stream = "handed-over", {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}

    def read_stream(key: str, arn: str) -> list[Any]:
        with closing(create_client(secured.endpoint, "dynamodbstreams", key, secured.ca)) as client:
            listed = [each["StreamArn"] for each in client.list_streams()["Streams"]]
            if arn not in listed:
                with refused("ResourceNotFoundException"):
                    client.describe_stream(StreamArn=arn)
                return []
            records = []
            for shard in client.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
                start = client.get_shard_iterator(
                    StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
                )
                records += client.get_records(ShardIterator=start["ShardIterator"])["Records"]
            return [record["dynamodb"]["NewImage"] for record in records]

    former = secured.create_key("admin", name)
    tables, item = secured.log_in(former), wire(pk="1", note="private")
    create_table(
        tables, TableName=name, StreamSpecification=stream, Tags=[{"Key": "a", "Value": "b"}]
    )
    tables.put_item(TableName=name, Item=item)
    arn = tables.describe_table(TableName=name)["Table"]["LatestStreamArn"]
    tables.delete_table(TableName=name)
    successor = secured.create_key("admin", name)
    assert read_stream(successor, arn) == []
    tables = secured.log_in(successor)
    create_table(tables, TableName=name)
    described = tables.describe_table(TableName=name)["Table"]
    assert "LatestStreamArn" not in described
    assert tables.list_tags_of_resource(ResourceArn=described["TableArn"])["Tags"] == []
    assert read_stream(successor, arn) == []
    assert read_stream(former, arn) == read_stream(secured.create_key("read", "*"), arn) == [item]


def test_a_native_grant_to_another_role_erases_a_dropped_tables_log(secured: Secured) -> None:
    root, transactions = secured.root, secured.root.transactions
    for role in ("first-owner", "second-owner"):
        root.security.create_role(role)
    transactions.grant("first-owner", "passed-on", "admin")
    transactions.create_table("passed-on", change_log=True)
    transactions.table("passed-on").put("k", "private")
    transactions.drop_table("passed-on")
    transactions.create_table("passed-on", change_log=True)
    transactions.grant("first-owner", "passed-on", "admin")
    _, current = transactions.list_logs("passed-on")
    transactions.grant("second-owner", "passed-on", "read")
    assert transactions.list_logs("passed-on") == [current]
    for shared in (root.table("tx-log", RAW), root.strong("tx-heads", RAW)):
        assert not [
            entry
            for entry in shared.scan()
            if entry.key.startswith(b"passed-on/") and b"private" in entry.value
        ]


def test_a_backup_needs_a_grant_on_the_table_that_it_was_taken_of(secured: Secured) -> None:
    owner = secured.log_in(secured.create_key("admin", "saved"))
    create_table(owner, TableName="saved")
    arn = back_up(owner, "saved")
    for access, table, prefix in (("admin", "stolen", ""), ("read", "saved", "eu/")):
        other = secured.log_in(secured.create_key(access, table, prefix))
        assert other.list_backups()["BackupSummaries"] == []
        with refused("AccessDeniedException"):
            other.restore_table_from_backup(TargetTableName="stolen", BackupArn=arn)
        with refused("AccessDeniedException"):
            other.restore_table_to_point_in_time(
                SourceTableName="saved", TargetTableName="stolen", UseLatestRestorableTime=True
            )
    reader = secured.log_in(secured.create_key("read", "saved"))
    assert [each["BackupArn"] for each in reader.list_backups()["BackupSummaries"]] == [arn]
    for call in (
        lambda: reader.delete_backup(BackupArn=arn),
        lambda: reader.create_backup(TableName="saved", BackupName="mine"),
        lambda: reader.restore_table_from_backup(TargetTableName="stolen", BackupArn=arn),
        lambda: set_recovery(reader, "saved"),
        lambda: export(reader, "saved"),
    ):
        with refused("AccessDeniedException", "admin"):
            call()
    owner.delete_table(TableName="saved")
    successor = secured.log_in(secured.create_key("admin", "saved"))
    assert successor.list_backups()["BackupSummaries"] == []
    with refused("AccessDeniedException", "deleted table"):
        successor.restore_table_from_backup(TargetTableName="saved", BackupArn=arn)
    owner.restore_table_from_backup(TargetTableName="saved", BackupArn=arn)
    wait_until_active(owner, "saved")


@pytest.mark.long
def test_importing_an_export_needs_a_grant_on_its_table(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = secured.log_in(secured.create_key("admin", "exported"))
    create_table(owner, TableName="exported")
    owner.put_item(TableName="exported", Item=wire(pk="secret"))
    set_recovery(owner, "exported")
    key = secured.create_key("admin", "imported")
    other = secured.log_in(key)
    with serve_bucket(monkeypatch):
        done = export(owner, "exported")
        data = done["ExportManifest"].replace("manifest-summary.json", "data/")
        assert other.list_exports()["ExportSummaries"] == []
        with refused("AccessDeniedException"):
            other.describe_export(ExportArn=done["ExportArn"])
        for prefix in (data, "AWSD", ""):
            assert run_import(other, prefix, table="imported")[1]["FailureCode"] == "AccessDenied"
        user = secured.root.security.derive_signing_key(key.partition(":")[0], "any/scope")["owner"]
        secured.root.security.grant(user, "read", "exported")
        poll(lambda: other.list_exports()["ExportSummaries"])
        assert read_items(other, run_import(other, data, table="imported")[0]) == [
            wire(pk="secret")
        ]
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")  # The test gateway then allows no bucket.
        with refused("AccessDeniedException", "--allow-bucket"):
            other.import_table(**build_import(data, "imported"))
    set_recovery(owner, "exported", False)
