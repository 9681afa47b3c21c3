"""`dynamo import`, `dynamo-ddb import` and ImportTable agree on each export."""

import gzip
import json
import struct
from base64 import b64encode
from hashlib import md5
from pathlib import Path
from typing import Any

import pytest
import zstandard
from drivers.ddb_backups import build_import, read_items, wait_for_import
from drivers.ddb_clients import Client, build_index, build_types, create_table, wire
from fakes.s3 import FakeS3, Version

from dynamo_client import cli as dynamo
from dynamo_client import sync, sync_backups
from dynamo_ddb import cli as dynamo_ddb

pytestmark = pytest.mark.slow

ITEMS = [wire(pk="a", city="Oslo"), wire(pk="日本語\0\r\n", n=1)]
DATA = "data/part.json.gz"


def format_lines(items: list[Any]) -> bytes:
    return "".join(json.dumps({"Item": each}) + "\n" for each in items).encode()


def build_export(content: bytes, name: str = DATA, **entry: Any) -> dict[str, bytes]:
    """Return the files of an export whose manifests list two items."""
    checksum = b64encode(md5(content).digest()).decode()
    entry = {"itemCount": 2, "md5Checksum": checksum, "dataFileS3Key": f"old/{DATA}"} | entry
    manifest = json.dumps(entry).encode()
    return {name: content, "manifest-files.json": manifest, "manifest-summary.json": b"{}"}


LINES = format_lines(ITEMS)
WHOLE = build_export(gzip.compress(LINES))
SKIPPABLE = struct.pack("<II", 0x184D2A50, 2) + b"ab"
EXPORTS: dict[str, tuple[dict[str, bytes], str | None]] = {
    "whole": (WHOLE, None),
    "decompressed": (build_export(b"\xef\xbb\xbf" + LINES, DATA[:-3], md5Checksum="old"), None),
    "zstandard": (build_export(SKIPPABLE + zstandard.compress(LINES)), None),
    "short": (
        build_export(format_lines(ITEMS[:1]), DATA[:-3]),
        "1 items, but the manifest lists 2",
    ),
    "replaced": (WHOLE | {DATA: gzip.compress(format_lines(ITEMS[::-1]))}, "checksum"),
    "no-data": (build_export(b"", "data/other.json.gz"), "is missing"),
    "summary": (WHOLE | {"manifest-summary.json": b'{"itemCount": 3}'}, "lists 2 items"),
    "index-key": (build_export(format_lines([ITEMS[0], wire(pk="b", city=1)])), "Index Key city"),
}
"""The files, and a part of the error if the import must fail."""


def test_every_importer_gives_the_same_result(
    ddb: Client, seeds: str, bucket: FakeS3, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(main: Any, *arguments: object) -> str | None:
        with pytest.raises(SystemExit) as caught:
            main([*map(str, arguments)])
        output = "".join(capsys.readouterr())
        return output if caught.value.code else None

    def check(case: str, table: str, error: str | None) -> None:
        if problem := EXPORTS[case][1]:
            assert problem in (error or "imported"), case
        else:
            assert (error, read_items(ddb, table)) == (None, ITEMS), case
            for item in ITEMS:
                ddb.delete_item(TableName=table, Key={"pk": item["pk"]})

    jobs = {}
    for case, (files, _) in EXPORTS.items():
        # An export keeps its manifests when it is copied out of `AWSDynamoDB/`.
        place = case if case == "short" else f"{case}/AWSDynamoDB/1"
        for name, content in files.items():
            (tmp_path / case / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / case / name).write_bytes(content)
            bucket.versions[f"{place}/{name}"] = [Version("", content)]
        request = build_import(f"{place}/data/")
        table = request["TableCreationParameters"]
        table["AttributeDefinitions"] = build_types(pk="S", city="S")
        table["GlobalSecondaryIndexes"] = [build_index("by-city", "city")]
        jobs[case] = ddb.import_table(**request)
    ddb.create_table(**table | {"TableName": "local"})
    for case, job in jobs.items():
        name, ended = wait_for_import(ddb, job)
        check(case, name, ended.get("FailureMessage"))
        arguments = "import", "local", tmp_path / case
        check(case, "local", run(dynamo_ddb.main, *arguments, "--seeds", seeds))
        check(case, "local", run(dynamo.main, "--seeds", seeds, *arguments))


def test_a_header_in_another_case_reaches_the_index(
    ddb: Client, seeds: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (table := tmp_path / "a.csv").write_text("PK,City\nm1,Oslo\n")
    (lines := tmp_path / "a.jsonl").write_text('{"pk": "m2", "City": "Oslo"}')
    with sync.connect(seeds, timeout_ms=20_000) as db:
        db.transactions.create_table("native", indexes=[sync.Index("by-city", "city")])
        indexes = [build_index("by-city", "city")]
        for name in ("native", create_table(ddb, {"city": "S"}, GlobalSecondaryIndexes=indexes)):
            caplog.clear()
            for file in (table, lines):
                sync_backups.import_table(db, name, str(file), key="pk")
            indexed = db.transactions.table(name).query_index("by-city", "Oslo")
            assert [record.key for record in indexed] == [b"m1"]
            assert "uses `city`, and ignores `City`" in caplog.text


def test_import_table_reports_a_header_in_another_case(ddb: Client, bucket: FakeS3) -> None:
    jobs = []
    for number, (header, options) in enumerate(
        [(b"pk,City\n", {}), (b"", {"HeaderList": ["pk", "City"]}), (b"pk,city\n", {})]
    ):
        bucket.versions[f"{number}/a.csv"] = [Version("", header + b"m1,Oslo\n")]
        request = build_import(f"{number}/", InputFormat="CSV", InputFormatOptions={"Csv": options})
        table = request["TableCreationParameters"]
        table["AttributeDefinitions"] = build_types(pk="S", city="S")
        table["GlobalSecondaryIndexes"] = [build_index("by-city", "city")]
        jobs.append(ddb.import_table(**request))
    for job, errors in zip(jobs, (1, 1, 0), strict=True):
        ended = wait_for_import(ddb, job)[1]
        assert (ended["ImportStatus"], ended["ImportedItemCount"]) == ("COMPLETED", 1)
        assert ended["ErrorCount"] == ended.get("FailureMessage", "").count("'City'") == errors


def test_import_table_refuses_a_line_without_item(ddb: Client, bucket: FakeS3) -> None:
    bucket.versions["bare/a.json"] = [Version("", LINES + json.dumps(wire(pk="b")).encode())]
    _, ended = wait_for_import(ddb, ddb.import_table(**build_import("bare/")))
    assert (ended["ImportStatus"], ended["ErrorCount"]) == ("FAILED", 1)
    assert "named Item" in ended["FailureMessage"]
