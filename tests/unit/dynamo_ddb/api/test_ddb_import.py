"""`dynamo-ddb import`."""

import gzip
import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from drivers.ddb_clients import Client, build_index, create_table, placeholders, refused, wire

from dynamo.toolkit.inputs.dynamodb import DataFile, list_data_files
from dynamo.toolkit.inputs.errors import InputError
from dynamo_ddb.cli import main

pytestmark = pytest.mark.slow

Run = Callable[..., tuple[object, str]]
EVERY_TYPE = {
    **wire(pk="ü\n", digits=int("9" * 38)),
    "tiny": {"N": "-0.000000000000000000000000000000000000001"},
    "raw": {"B": "AP8="},
    "nested": {"L": [{"M": {"a": {"NULL": True}}}, {"BOOL": False}, {"S": ""}]},
    "sets": {"M": {"s": {"SS": ["a"]}, "n": {"NS": ["1.5"]}, "b": {"BS": ["AP8="]}}},
}


@pytest.fixture
def run(seeds: str, capsys: pytest.CaptureFixture[str]) -> Run:
    def run(*arguments: object) -> tuple[object, str]:
        with pytest.raises(SystemExit) as caught:
            main(["import", "--seeds", seeds, *map(str, arguments)])
        return caught.value.code, "".join(capsys.readouterr())

    return run


@pytest.fixture
def name() -> str:
    return f"imported-{uuid4().hex}"


def format_lines(*records: object) -> str:
    return "".join(f"{json.dumps(record)}\n" for record in records)


def write_export(bucket: Path, *files: list[dict[str, Any]]) -> Path:
    export = bucket / "AWSDynamoDB" / "0123-abcd"
    (export / "data").mkdir(parents=True)
    listed = []
    for number, items in enumerate(files):
        lines = format_lines(*({"Item": item} for item in items))
        (export / f"data/{number}.json.gz").write_bytes(gzip.compress(lines.encode()))
        key = f"prefix/AWSDynamoDB/0123-abcd/data/{number}.json.gz"
        listed.append({"itemCount": len(items), "dataFileS3Key": key})
    (export / "_started").touch()
    (export / "manifest-files.json").write_text(format_lines(*listed))
    (export / "manifest-summary.json").write_text(format_lines({"itemCount": sum(map(len, files))}))
    return export


def test_an_export_arrives_exactly_and_may_be_repeated(
    run: Run, ddb: Client, name: str, tmp_path: Path
) -> None:
    export = write_export(tmp_path, [EVERY_TYPE], [], [wire(pk=str(n)) for n in range(100)])
    for paths in ([tmp_path], [export], export.iterdir()):
        assert run(name, *paths, "--key", "pk") == (0, f"imported 101 items into {name}\n")
    assert ddb.scan(TableName=name, Select="COUNT")["Count"] == 101
    raw = b"\x00\xff"
    sets = {"M": {**EVERY_TYPE["sets"]["M"], "b": {"BS": [raw]}}}
    found = ddb.get_item(TableName=name, Key=wire(pk="ü\n"))["Item"]
    assert found == {**EVERY_TYPE, **wire(raw=raw), "sets": sets}


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_an_export_is_utf_8_whatever_the_encoding_of_its_definition(
    run: Run, ddb: Client, name: str, tmp_path: Path, encoding: str
) -> None:
    export, definition = write_export(tmp_path, [wire(pk="Łódź")]), tmp_path / "table.json"
    data = export / "data/0.json.gz"
    data.write_bytes(gzip.compress('{"Item": {"pk": {"S": "Łódź"}}}\n'.encode()))
    described = ddb.describe_table(TableName=create_table(ddb))["Table"]
    definition.write_text(json.dumps({"Table": described}, default=str), encoding)
    for path in (export, data):
        assert run(name, path, "--definition", definition, "--encoding", encoding)[0] == 0
        assert ddb.scan(TableName=name)["Items"] == [wire(pk="Łódź")]


def test_a_decompressed_file_is_found_with_and_without_manifests(tmp_path: Path) -> None:
    data = write_export(tmp_path, [wire(pk="a")], [wire(pk="b")]) / "data"
    (data / "0.json").touch()
    (data / "1.json.gz").rename(data / "1.json")
    found = [(Path(file.name), file.item_count) for file in list_data_files(data)]
    assert found == [(data / "0.json.gz", 1), (data / "1.json", 1)]
    data = data.rename(tmp_path / "copy")
    assert list_data_files(data) == [DataFile(f"{data}/0.json.gz"), DataFile(f"{data}/1.json")]


def test_of_several_exports_a_full_one_is_suggested(tmp_path: Path) -> None:
    later = shutil.copytree(write_export(tmp_path), tmp_path / "AWSDynamoDB" / "0456-abcd")
    (later / "manifest-summary.json").write_text('{"exportType": "INCREMENTAL_EXPORT"}')
    with pytest.raises(InputError, match=r"2 exports.*0123-abcd"):
        list_data_files(tmp_path)


def test_a_described_and_scanned_table_is_copied_with_its_index(
    run: Run, ddb: Client, name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    index = build_index("by-tag", "tag", projection="KEYS_ONLY")
    source = create_table(ddb, {"sk": "N", "tag": "S"}, GlobalSecondaryIndexes=[index])
    items = [wire(pk="a", sk=number, tag="t") for number in range(3)]
    for item in items:
        ddb.put_item(TableName=source, Item=item)
    definition, scan = tmp_path / "table.json", tmp_path / "scan.json"
    described = ddb.describe_table(TableName=source)["Table"] | {"Replicas": [{"RegionName": "a"}]}
    definition.write_text(json.dumps({"Table": described}, default=str), "utf-16")
    scan.write_text(json.dumps(ddb.scan(TableName=source, Limit=2), indent=4), "utf-16")
    assert run(name, scan, "--definition", definition, "--encoding", "utf-16")[0] == 0
    assert "stops before the table's end" in caplog.text
    assert "Replicas is not supported" in caplog.text
    scan.write_text(json.dumps(items))
    assert run(name, scan)[0] == 0
    found = ddb.query(
        TableName=name,
        IndexName="by-tag",
        KeyConditionExpression="tag = :t",
        ExpressionAttributeValues=placeholders(t="t"),
    )
    assert sorted(found["Items"], key=str) == items
    status, output = run(name, scan, "--key", "pk")
    assert (status, "exists with the key pk (S) and sk (N)" in output) == (2, True)


def test_every_bad_line_is_named_and_nothing_is_written(
    run: Run, ddb: Client, name: str, tmp_path: Path
) -> None:
    good, file = wire(pk="a", n=1), tmp_path / "items.json"
    bad = [wire(pk=1), wire(other="a"), wire(pk="a", n=2), wire(pk="b", n=int("9" * 39)), {"pk": 1}]
    pages = format_lines({"Items": [good, wire(pk="c", big="x" * 410_000)]})
    file.write_text(format_lines(*({"Item": each} for each in [good, *bad])) + pages + '{"Item')
    status, output = run(name, file, "--key", "pk")
    assert status == 2
    places = [line.split(":")[0] for line in output.splitlines()[:-1]]
    assert places == [f"{file}, line {number}" for number in range(2, 9)]
    assert "line 7: item 2: Item size" in output
    with refused("ResourceNotFoundException"):
        ddb.describe_table(TableName=name)


@pytest.mark.parametrize(
    ("file", "content", "problem"),
    [
        ("data/1.json.gz", None, "1.json.gz is missing"),
        ("data/1.json.gz", gzip.compress(b""), "has 0 items, but the manifest lists 1"),
        ("data/1.json.gz", gzip.compress(b"{}")[:-4], "truncated"),
        ("data/1.json.gz", gzip.compress(b" $ion_1_0 {}"), "Ion is not supported"),
        ("manifest-summary.json", b'{"outputFormat": "ION"}', "Ion is not supported"),
        ("manifest-files.json", None, "may be unfinished"),
        ("manifest-files.json", b"", "lists 0 items"),
        ("manifest-files.json", b'{"itemCount": 1, "dataFileS3Key": "0.json.gz"}\n' * 2, "twice"),
        ("manifest-files.json", b'{"a": [' + b"{}," * 20_000 + b"{}]}", "longer than"),
        ("manifest-summary.json", b'{"exportType": "INCREMENTAL_EXPORT"}', "incremental"),
    ],
    ids=[
        "missing",
        "emptied",
        "truncated",
        "ion",
        "ion summary",
        "unfinished",
        "short manifest",
        "repeated file",
        "long entry",
        "incremental",
    ],
)
def test_an_unusable_export_is_refused(
    run: Run, name: str, tmp_path: Path, file: str, content: bytes | None, problem: str
) -> None:
    damaged = write_export(tmp_path, [wire(pk="a")], [wire(pk="b")]) / file
    damaged.unlink()
    if content is not None:
        damaged.write_bytes(content)
    status, output = run(name, tmp_path, "--key", "pk")
    assert status == 2
    assert problem in output
