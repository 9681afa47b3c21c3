"""Exports to S3 and imports from it."""

import gzip
import io
import json
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from hashlib import md5
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
import zstandard
from drivers.ddb_backups import (
    EVERY_TYPE,
    build_import,
    export,
    read_items,
    run_import,
    set_recovery,
    wait_for_import,
)
from drivers.ddb_clients import Client, create_table, refused, wire
from fakes.s3 import CUT, FakeS3, Version

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.source import open_source
from dynamo.transactions.dynamodb.values import normalize_item
from dynamo_client import InvalidRequest, Unavailable, sync
from dynamo_client.backups.repository import s3
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.jobs.runner import JobFailed
from dynamo_ddb.migration import bucket_export, buckets
from dynamo_ddb.migration.buckets import BucketPolicy
from dynamo_ddb.migration.formats import read_object
from dynamo_ddb.migration.reader import find_files, read_json_entries

pytestmark = pytest.mark.slow

NEEDS_ION = pytest.mark.skipif(not find_spec("amazon"), reason="needs the extra `ion`")
LINE = b'{"Item": {"pk": {"S": "a"}}}\n'


@pytest.fixture(scope="module")
def table(ddb: Client) -> Iterator[str]:
    name = create_table(ddb)
    for item in (EVERY_TYPE, wire(pk="b"), wire(pk="c")):
        ddb.put_item(TableName=name, Item=item)
    set_recovery(ddb, name)
    yield name
    set_recovery(ddb, name, False)


def put(bucket: FakeS3, key: str, content: bytes | None) -> None:
    bucket.versions[key] = [] if content is None else [Version("", content)]


def parse(content: bytes, format: str, **csv: Any) -> list[Any]:
    request = {"InputFormat": format, "InputFormatOptions": {"Csv": csv}}
    with open_source(io.BytesIO(content), name="key") as source:
        return [
            each.parse(normalize_item)
            for each in read_object(source, request, {"pk": "N"}, pytest.fail)
        ]


def test_an_export_has_dynamodbs_layout(
    ddb: Client, table: str, bucket: FakeS3, tmp_path: Path
) -> None:
    done = export(ddb, table, S3Prefix="out/")
    assert (done["ExportStatus"], done["ItemCount"]) == ("COMPLETED", 3)
    files, root = bucket.current(), f"out/AWSDynamoDB/{done['ExportArn'].rpartition('/')[2]}/"
    summary = json.loads(files[done["ExportManifest"]])
    assert (summary["tableId"], summary["itemCount"]) == (done["TableId"], 3)
    (entry,) = map(json.loads, files[summary["manifestFilesS3Key"]].splitlines())
    data = files[entry["dataFileS3Key"]]
    assert entry["md5Checksum"] == b64encode(md5(data).digest()).decode()
    assert {"Item": wire(pk="b")} in map(json.loads, gzip.decompress(data).splitlines())
    assert {key.removeprefix(root) for key in files if "/data/" not in key} == {
        "_started",
        *(f"manifest-{name}.{end}" for name in ("files", "summary") for end in ("json", "md5")),
    }
    for key, content in files.items():
        (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / key).write_bytes(content)
    (file,) = find_files([tmp_path / "out"], "utf-8")
    assert len([*file.read(read_json_entries)]) == 3


@pytest.mark.parametrize(
    ("format", "suffix"),
    [("DYNAMODB_JSON", "data/"), pytest.param("ION", "", marks=[pytest.mark.long, NEEDS_ION])],
)
def test_an_export_imports_unchanged(
    ddb: Client,
    table: str,
    bucket: FakeS3,
    format: str,
    suffix: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(s3, "RETRY_PAUSES_S", (0.001,))
    root = export(ddb, table, ExportFormat=format)["ExportManifest"].rpartition("/")[0]
    cut: set[str] = set()
    bucket.fault = lambda _, key: CUT if ".gz" in key and not (key in cut or cut.add(key)) else None
    copy, done = run_import(ddb, f"{root}/{suffix}", InputFormat=format)
    assert (done["ImportStatus"], done["ImportedItemCount"]) == ("COMPLETED", 3)
    assert read_items(ddb, copy) == read_items(ddb, table)
    assert done["TableId"] == ddb.describe_table(TableName=copy)["Table"]["TableId"]


def test_broken_downloads_are_repeated_after_pauses(
    bucket: FakeS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses_s, file = list[float](), io.BytesIO()
    put(bucket, "key", LINE)
    with closing(buckets.Bucket("bucket", None)) as source:
        monkeypatch.setattr(source._closed, "wait", pauses_s.append)
        bucket.fault = lambda *_: CUT if sum(pauses_s) < 20 else None
        source.download("key", file)
        assert (file.read(), pauses_s) == (LINE, [*s3.RETRY_PAUSES_S])
        bucket.fault = lambda *_: CUT
        with pytest.raises(JobFailed, match="cannot read"):
            source.download("key", file)


@pytest.mark.long
@pytest.mark.parametrize(
    ("file", "content", "problem"),
    [
        (".gz", None, "missing"),
        (".gz", gzip.compress(LINE), "checksum"),
        ("manifest-files.json", None, "unfinished"),
        ("manifest-files.json", b"", "lists 0 items"),
        ("manifest-summary.json", b"{", "invalid JSON"),
    ],
    ids=["no data", "other data", "no manifest", "empty manifest", "cut summary"],
)
def test_a_damaged_export_leaves_no_table(
    ddb: Client,
    table: str,
    bucket: FakeS3,
    monkeypatch: pytest.MonkeyPatch,
    file: str,
    content: bytes | None,
    problem: str,
) -> None:
    monkeypatch.setattr(bucket_export, "FILE_BYTES", 0)
    root = export(ddb, table)["ExportManifest"].rpartition("/")[0]
    put(bucket, [key for key in bucket.current() if key.endswith(file)][-1], content)
    copy, done = run_import(ddb, f"{root}/data")
    assert (done["ImportStatus"], done["ImportedItemCount"]) == ("FAILED", 0)
    with refused("ResourceNotFoundException", problem):
        ddb.describe_table(TableName=copy)


@pytest.mark.long
def test_an_invalid_item_or_bucket_fails_the_job(ddb: Client, table: str, bucket: FakeS3) -> None:
    put(bucket, "in/1.json", LINE + b'{"Item": {"pk": {"N": "1"}}}')
    copy, done = run_import(ddb, "in/")
    assert (done["FailureCode"], done["ErrorCount"]) == ("ItemValidationError", 1)
    assert "in/1.json, line 2" in done["FailureMessage"]
    assert run_import(ddb, "nothing/", table=copy)[1]["FailureCode"] == "S3NoSuchKey"
    assert copy not in ddb.list_tables()["TableNames"]
    bucket.fault = lambda method, key: "NoSuchBucket" if "manifest" in key else None
    assert export(ddb, table)["FailureCode"] == "S3NoSuchBucket"
    assert [*bucket.current()] == ["in/1.json"]
    with refused("PointInTimeRecoveryUnavailableException"):
        export(ddb, create_table(ddb))
    with refused("ValidationException", "INCREMENTAL_EXPORT"):
        export(ddb, table, ExportType="INCREMENTAL_EXPORT")


def test_an_unfinished_table_serves_nobody_and_deleting_it_cancels(
    ddb: Client, seeds: str, bucket: FakeS3
) -> None:
    is_reading, may_go_on = threading.Event(), threading.Event()

    def hold(method: str, key: str) -> None:
        if key:
            is_reading.set()
            may_go_on.wait(60)

    put(bucket, "in/1.json", LINE)
    bucket.fault = hold
    started = ddb.import_table(**build_import("in/", "unfinished"))
    try:
        assert is_reading.wait(60)
        assert ddb.describe_table(TableName="unfinished")["Table"]["TableStatus"] == "CREATING"
        with refused("ResourceNotFoundException"):
            ddb.put_item(TableName="unfinished", Item=wire(pk="x"))
        with refused("ResourceInUseException"):
            ddb.update_table(TableName="unfinished", DeletionProtectionEnabled=True)
        with refused("TableInUseException"):
            ddb.create_backup(TableName="unfinished", BackupName="half")
        with sync.connect(seeds) as db, pytest.raises(Unavailable):
            db.transactions.table("unfinished").get("a", timeout_ms=200)
        ddb.delete_table(TableName="unfinished")
        create_table(ddb, TableName="unfinished")
    finally:
        may_go_on.set()
    assert wait_for_import(ddb, started)[1]["ImportStatus"] == "CANCELLED"
    assert read_items(ddb, "unfinished") == []


@pytest.mark.long
def test_tokens_repeat_a_job_and_lists_have_pages(ddb: Client, table: str, bucket: FakeS3) -> None:
    put(bucket, "in/1.json", LINE)
    request = build_import("in/", ClientToken="once")
    copy, done = wait_for_import(ddb, ddb.import_table(**request))
    assert ddb.import_table(**request)["ImportTableDescription"] == done
    with refused("ImportConflictException"):
        ddb.import_table(**request | {"InputFormat": "CSV"})
    with refused("ResourceInUseException"):
        run_import(ddb, "in/", table=copy)
    (summary,) = ddb.list_imports(TableArn=done["TableArn"])["ImportSummaryList"]
    assert summary.items() <= done.items()
    arns = [export(ddb, table, ClientToken=token)["ExportArn"] for token in "aab"]
    assert arns[0] == arns[1]
    with refused("ExportConflictException"):
        export(ddb, table, ClientToken="a", S3Prefix="other")
    first = ddb.list_exports(MaxResults=1)
    second = ddb.list_exports(MaxResults=1, NextToken=first["NextToken"])
    assert [page["ExportSummaries"][0]["ExportArn"] for page in (second, first)] == arns[1:]
    with refused("ValidationException", "NextToken"):
        ddb.list_imports(NextToken="ff")
    with refused("ExportNotFoundException"):
        ddb.describe_export(ExportArn=done["ImportArn"].replace("/import/", "/export/"))


def test_csv_and_zstandard_are_read() -> None:
    rows = '\ufeffpk;note;empty\r\n1;"a;""b""\nc";\r\n\r\n2.0;é;x\r\n'.encode()
    expected = [wire(pk=1, note='a;"b"\nc'), wire(pk=2, note="é", empty="x")]
    frames = zstandard.compress(rows[:20]) + zstandard.compress(rows[20:])
    for content in (rows, gzip.compress(rows), frames):
        assert parse(content, "CSV", Delimiter=";") == expected
    assert parse(b"1,x", "CSV", HeaderList=["pk", "v"]) == [wire(pk=1, v="x")]


@NEEDS_ION
def test_text_and_binary_ion_are_read() -> None:
    from amazon.ion import simpleion

    ion = b'$ion_1_0 {Item:{pk:6d2,tags:$dynamodb_SS::["a"],ok:true}}\n$ion_1_0 {Item:{pk:1.}}'
    assert parse(ion, "ION") == [
        {"pk": {"N": "600"}, "tags": {"SS": ["a"]}, "ok": {"BOOL": True}},
        wire(pk=1),
    ]
    binary = simpleion.dumps({"Item": {"pk": 1, "v": "é"}}, binary=True)
    assert parse(binary, "ION") == [wire(pk=1, v="é")]


@NEEDS_ION
def test_an_ion_list_of_items_may_be_larger_than_an_item(monkeypatch: pytest.MonkeyPatch) -> None:
    from amazon.ion import simpleion

    monkeypatch.setattr("dynamo_ddb.migration.ion_reader.RECORD_BYTES_MAX", 3000)
    items = [{"Item": {"pk": number, "v": "é" * 100}} for number in range(30)]
    for is_binary in (True, False):
        content = simpleion.dumps(items, binary=is_binary)
        content = content if is_binary else content.encode()
        assert parse(content, "ION") == [wire(**each["Item"]) for each in items]
        with pytest.raises(InputError, match="invalid Ion"):
            parse(content[:-1], "ION")


@pytest.mark.parametrize(
    ("format", "content", "problem"),
    [
        ("CSV", "pk,v\n1,日本語\n".encode("shift_jis"), "not UTF-8"),
        ("DYNAMODB_JSON", '{"pk": {"S": "é"}}'.encode("cp1252"), "not UTF-8"),
        ("CSV", b"pk\n" + (b"ab," * 30_000 + b'"\n",') * 30, "longer than"),
        pytest.param(
            "ION",
            b'$ion_symbol_table::{imports:[{name:"a",max_id:9999999999}]}',
            "symbol table",
            marks=NEEDS_ION,
        ),
        pytest.param(
            "ION",
            b"\xe0\x01\x00\xea\x2e\x10\x00\x80" + b"\x01" * (1 << 18),
            "digits",
            marks=NEEDS_ION,
        ),
    ],
    ids=["shift-jis", "windows-1252", "long row", "ion import", "ion integer"],
)
def test_the_refusal_names_its_cause(format: str, content: bytes, problem: str) -> None:
    with pytest.raises(InputError, match=problem):
        parse(content, format)


@pytest.mark.parametrize(
    ("format", "content"),
    [
        ("DYNAMODB_JSON", zstandard.compress(LINE * 3)[:-1]),
        ("DYNAMODB_JSON", gzip.compress(LINE)[:-1]),
        ("DYNAMODB_JSON", b"pk\n1"),
        ("CSV", b"pk,v\n1"),
        ("CSV", b"pk;v\n1;2"),
        ("CSV", b"pk,pk\n1,2"),
        ("CSV", b'pk\n"1'),
        ("CSV", b"pk\none"),
        pytest.param("ION", b"{Item:{pk:1.}} {Item:{pk:", marks=NEEDS_ION),
        pytest.param("ION", b"{Item:{pk:2020T}}", marks=NEEDS_ION),
        pytest.param("ION", b"{Item:{pk:$dynamodb_SS::[1.]}}", marks=NEEDS_ION),
        pytest.param("ION", b"[" * 5000, marks=NEEDS_ION),
    ],
    ids=range(12),
)
def test_malformed_objects_are_refused_by_key(format: str, content: bytes) -> None:
    with pytest.raises(InputError, match=r"^key"):
        parse(content, format)


def test_only_the_operators_places_are_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    policy = BucketPolicy(BackupOptions("s3://all/backups", buckets=("all", "s3://some/team/")))
    for bucket, prefix in (("all", "data"), ("all", "backups2/"), ("some", "team/x")):
        assert policy.allows(bucket, prefix)
    for bucket, prefix in (
        *(
            ("all", prefix)
            for prefix in ("", "back", "backups/dynamodb", "x/../backups", "/backups")
        ),
        *(("some", prefix) for prefix in ("", "team", "team2/", "team/../x")),
        ("all2", "data"),
    ):
        assert not policy.allows(bucket, prefix)
    with pytest.raises(InvalidRequest):
        BucketPolicy(BackupOptions(buckets=("*",)))
    local = BucketPolicy(BackupOptions(is_local=True))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    for url in ("", "https://s3.example.invalid", "http://127.0.0.1:9"):
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", url)
        assert local.allows("any", "") == ("127.0.0.1" in url)
    assert not BucketPolicy(BackupOptions()).allows("any", "")
