"""`dynamo export` and `import`: what is in a file, what is put in a table, and going on."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster_thread import ClusterThread, cluster_thread
from fake_cluster import refuse
from typer.testing import CliRunner

from dynamo.errors import Code, Failure
from dynamo.inputs import source
from dynamo.messages.kv import PUT
from dynamo.messages.query import QUERY
from dynamo_client import RAW, sync
from dynamo_client.cli import app

Dynamo = Callable[..., Any]
ITEMS = {f"k{number:03}": [number, None, {"ü": "\n"}] for number in range(300)}


@pytest.fixture
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def dynamo(cluster: ClusterThread) -> Dynamo:
    return lambda *words, **more: CliRunner().invoke(
        app, ["--seeds", cluster.seeds, *map(str, words)], **more
    )


@pytest.fixture
def filled(cluster: ClusterThread) -> None:
    """Many items, one with siblings, and one that no text can say."""
    with sync.connect(cluster.seeds) as db:
        table = db.table("cart")
        for key, value in ITEMS.items():
            table.put(key, value)
        table.put("both", "apples", sort_key="s")
        table.put("both", "pears", sort_key="s")
        db.table("cart", RAW).put(b"\xff", b"\xc1\x00")


def lines(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def everything(cluster: ClusterThread, table: str) -> dict[tuple[bytes, bytes], list[bytes]]:
    with sync.connect(cluster.seeds) as db:
        entries = db.table(table, RAW).scan()
        return {(entry.key, entry.sort_key): sorted(entry.values) for entry in entries}


@pytest.mark.usefixtures("filled")
@pytest.mark.parametrize("name", ["cart.jsonl", "cart.parquet"])
def test_a_table_goes_to_a_file_and_into_another_table(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path, name: str
) -> None:
    file = tmp_path / name
    done = dynamo("export", "cart", file)
    assert (done.exit_code, done.stdout) == (0, "302 items\n")
    assert [path.name for path in tmp_path.iterdir()] == [name]
    for _ in range(2):  # done again it changes nothing
        assert dynamo("import", "copy", file).stdout == "302 items\n"
        assert everything(cluster, "copy") == everything(cluster, "cart")
    again = dynamo("export", "cart", file)
    assert (again.exit_code, "exists already" in again.stderr) == (2, True)


@pytest.mark.usefixtures("filled")
def test_lines_are_for_people(dynamo: Dynamo, tmp_path: Path) -> None:
    dynamo("export", "cart", tmp_path / "cart")
    told = lines(tmp_path / "cart")
    assert {"key": "k007", "values": [ITEMS["k007"]]} in told
    assert {"key_base64": "/w==", "base64": ["wQA="]} in told
    (both,) = [line for line in told if line.get("key") == "both"]
    assert (both["sort_key"], sorted(both["values"])) == ("s", ["apples", "pears"])
    assert sorted(dynamo("export", "cart", "-").stdout.splitlines()) == sorted(
        (tmp_path / "cart").read_text().splitlines()
    )


@pytest.mark.usefixtures("filled")
@pytest.mark.parametrize("left", [0, 1, 120])
def test_an_export_that_was_killed_goes_on(dynamo: Dynamo, tmp_path: Path, left: int) -> None:
    dynamo("export", "cart", tmp_path / "whole")
    whole = (tmp_path / "whole").read_bytes().splitlines(keepends=True)
    (tmp_path / "cut.partial").write_bytes(b"".join(whole[:left]) + whole[left][:-5])
    assert dynamo("export", "cart", tmp_path / "cut", "--resume").stdout == f"{302 - left} items\n"
    assert (tmp_path / "cut").read_bytes() == b"".join(whole)


def test_an_import_that_stops_says_where_to_go_on(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    file = tmp_path / "rows"
    good = "".join(json.dumps({"key": f"k{n}", "values": [n]}) + "\n" for n in range(100))
    file.write_text(good + '{"key": "bad"}\n')
    stopped = dynamo("import", "cart", file)
    assert stopped.exit_code == 2
    assert f"{file}, line 101: found 0 value fields" in stopped.stderr
    assert "go on with --skip 64" in stopped.stderr
    file.write_text(good)
    assert dynamo("import", "cart", file, "--skip", 64).stdout == "36 items\n"
    assert len(everything(cluster, "cart")) == 100
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1)
    cluster.do(lambda it: [node.rule(PUT, refuse(failure)) for node in it.nodes.values()])
    file.write_text('{"key": "new", "text": ["x"]}\n')
    refused = dynamo("import", "cart", file)
    assert (refused.exit_code, "go on with --skip 0" in refused.stderr) == (1, True)


def test_what_has_not_begun_cannot_be_gone_on_with(dynamo: Dynamo, tmp_path: Path) -> None:
    (tmp_path / "there").touch()
    for words in (
        ("export", "cart", tmp_path / "there"),
        ("export", "cart", tmp_path / "no" / "directory"),
        ("import", "cart", tmp_path / "no file"),
    ):
        done = dynamo(*words)
        assert (done.exit_code, len(done.stderr.splitlines())) == (2, 1)


def test_who_lacks_pyarrow_is_told_what_to_install(
    dynamo: Dynamo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    monkeypatch.setitem(sys.modules, "pyarrow.parquet", None)
    done = dynamo("export", "cart", tmp_path / "cart.parquet")
    assert (done.exit_code, "pip install 'dynamo-kv[parquet]'" in done.stderr) == (2, True)


def test_a_line_without_end_is_refused(
    dynamo: Dynamo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "RECORD_CHARS_MAX", 1000)
    (tmp_path / "rows").write_text('{"key": "k", "text": ["' + "x" * 2000)
    done = dynamo("import", "cart", tmp_path / "rows")
    assert (done.exit_code, "longer than 1,000" in done.stderr) == (2, True)


def test_documents_are_told_as_they_are_read(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    dynamo("count", "document", "visits", "3")
    dynamo("add", "document", "tags", "b")
    dynamo("add", "document", "tags", "a")
    file = tmp_path / "documents"
    assert dynamo("export", "document", file).stdout == "2 items\n"
    told = {line["key"]: line["values"] for line in lines(file)}
    assert told == {"visits": [3], "tags": [["a", "b"]]}
    refused = dynamo("import", "document", file)
    assert (refused.exit_code, "restore a snapshot" in refused.stderr) == (2, True)
    assert dynamo("import", "copy", file).exit_code == 0
    assert everything(cluster, "copy")[b"visits", b""] == [b"\x03"]


def test_an_export_that_fails_says_how_to_go_on(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1)
    cluster.do(lambda it: [node.rule(QUERY, refuse(failure)) for node in it.nodes.values()])
    for name, helps in (("cart", True), ("cart.parquet", False)):
        done = dynamo("export", "cart", tmp_path / name)
        assert (done.exit_code, "--resume goes on" in done.stderr) == (1, helps)
        assert not (tmp_path / name).exists()


def test_a_strong_table_goes_out_and_in(
    cluster: ClusterThread, dynamo: Dynamo, tmp_path: Path
) -> None:
    file = tmp_path / "ledger.jsonl"
    with sync.connect(cluster.seeds) as db:
        ledger = db.strong("ledger")
        for number in range(50):
            ledger.put(f"k{number:02}", number)
        assert dynamo("export", "ledger", file).exit_code == 0
        assert len(lines(file)) == 50
        ledger.put("k07", "other")
        assert dynamo("import", "ledger", file).exit_code == 0
        assert (ledger.get("k07").value, ledger.get("k07").version) == (7, 3)
        assert ledger.get("k08").version == 1, "what is there already is left alone"
        file.write_text('{"key": "k07", "values": [1, 2]}')
        assert "has siblings" in dynamo("import", "ledger", file).stderr
