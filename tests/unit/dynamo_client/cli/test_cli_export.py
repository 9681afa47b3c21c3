"""`dynamo export` and `import`: file contents, round trips and resuming."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from fakes.cluster import refuse
from fakes.cluster_thread import ClusterThread, cluster_thread
from processes.cluster_process import CLIENT_COMMAND
from typer.testing import CliRunner

from dynamo.errors import Code, Failure
from dynamo.messages.kv import PUT
from dynamo.messages.query import QUERY
from dynamo.toolkit.inputs import source
from dynamo_client import RAW, sync
from dynamo_client.cli import app
from dynamo_client.cli.output import WRONG_USAGE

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
    """Write many items, including one with siblings and one binary item."""
    with sync.connect(cluster.seeds) as db:
        table = db.table("cart")
        table.batch_put(list(ITEMS.items()))
        table.put("both", "apples", sort_key="s")
        table.put("both", "pears", sort_key="s")
        db.table("cart", RAW).put(b"\xff", b"\xc1\x00")


def lines(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def read_table(cluster: ClusterThread, table: str) -> dict[tuple[bytes, bytes], list[bytes]]:
    with sync.connect(cluster.seeds) as db:
        entries = db.table(table, RAW).scan()
        return {(entry.key, entry.sort_key): sorted(entry.values) for entry in entries}


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.usefixtures("filled")
@pytest.mark.parametrize("name", ["cart.jsonl", "cart.parquet"])
def test_export_and_import_round_trip(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path, name: str
) -> None:
    file = tmp_path / name
    done = dynamo("export", "cart", file)
    assert (done.exit_code, done.stdout) == (0, "302 items\n")
    assert [path.name for path in tmp_path.iterdir()] == [name]
    for _ in range(2):  # importing again changes nothing
        assert dynamo("import", "copy", file).stdout == "302 items\n"
        assert read_table(cluster, "copy") == read_table(cluster, "cart")
    again = dynamo("export", "cart", file)
    assert (again.exit_code, "exists already" in again.stderr) == (2, True)


@pytest.mark.slow
@pytest.mark.usefixtures("filled")
def test_exported_lines_are_readable(dynamo: Dynamo, tmp_path: Path) -> None:
    dynamo("export", "cart", tmp_path / "cart")
    records = lines(tmp_path / "cart")
    assert {"key": "k007", "values": [ITEMS["k007"]]} in records
    assert {"key_base64": "/w==", "base64": ["wQA="]} in records
    (both,) = [line for line in records if line.get("key") == "both"]
    assert (both["sort_key"], sorted(both["values"])) == ("s", ["apples", "pears"])
    assert sorted(dynamo("export", "cart", "-").stdout.splitlines()) == sorted(
        (tmp_path / "cart").read_text().splitlines()
    )


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.usefixtures("filled")
@pytest.mark.parametrize("left", [0, 1, 120])
def test_killed_export_resumes(dynamo: Dynamo, tmp_path: Path, left: int) -> None:
    dynamo("export", "cart", tmp_path / "whole")
    whole = (tmp_path / "whole").read_bytes().splitlines(keepends=True)
    (tmp_path / "cut.partial").write_bytes(b"".join(whole[:left]) + whole[left][:-5])
    assert dynamo("export", "cart", tmp_path / "cut", "--resume").stdout == f"{302 - left} items\n"
    assert (tmp_path / "cut").read_bytes() == b"".join(whole)


@pytest.mark.slow
def test_failed_import_prints_the_skip_count(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    file = tmp_path / "rows"
    good = "".join(json.dumps({"key": f"k{n}", "values": [n]}) + "\n" for n in range(100))
    file.write_text(good + '{"key": "bad"}\n')
    stopped = dynamo("import", "cart", file)
    assert stopped.exit_code == 2
    assert f"{file}, line 101: found 0 value fields" in stopped.stderr
    assert "continue with --skip 100" in stopped.stderr
    assert len(read_table(cluster, "cart")) == 100
    file.write_text(good)
    assert dynamo("import", "cart", file, "--skip", 64).stdout == "36 items\n"
    assert len(read_table(cluster, "cart")) == 100
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1)
    cluster.do(lambda it: [node.rule(PUT, refuse(failure)) for node in it.nodes.values()])
    file.write_text('{"key": "new", "text": ["x"]}\n')
    refused = dynamo("import", "cart", file)
    assert (refused.exit_code, "continue with --skip 0" in refused.stderr) == (1, True)


@pytest.mark.slow
def test_dry_run_stop_and_skip_invalid(dynamo: Dynamo, cluster: ClusterThread) -> None:
    dynamo("import", "cart", "-", input="id,n\na,1\nb,1\n")
    before, rows = read_table(cluster, "cart"), "id,n\na,1\nb,2\nc,1\n,1\nd,1\n"
    for options, status in (((), 2), (("--skip-invalid",), 0)):
        dry = dynamo("import", "cart", "-", "--dry-run", *options, input=rows)
        assert [json.loads(line)["key"] for line in dry.stdout.splitlines()] == list("abcd")
        assert (dry.exit_code, read_table(cluster, "cart")) == (status, before)
    stopped = dynamo("import", "cart", "-", input=rows).stderr
    assert "1 new and 1 replaced; 1 were unchanged" in stopped
    assert "leave it out with --skip 4" in stopped
    assert dynamo("import", "cart", "-", "--skip", 4, input=rows).stdout == "1 items\n"
    done = json.loads(dynamo("--json", "import", "cart", "-", "--skip-invalid", input=rows).stdout)
    assert (done["items"], done["invalid"]) == (4, 1)
    assert dynamo("import", "cart", "-", "--skip-invalid", input='{"a": 1}').exit_code == 2


@pytest.mark.slow
def test_early_failure_suggests_no_resume(dynamo: Dynamo, tmp_path: Path) -> None:
    (tmp_path / "there").touch()
    for words in (
        ("export", "cart", tmp_path / "there"),
        ("export", "cart", tmp_path / "no" / "directory"),
        ("import", "cart", tmp_path / "no file"),
    ):
        done = dynamo(*words)
        assert (done.exit_code, len(done.stderr.splitlines())) == (2, 1)


def test_missing_pyarrow_names_the_extra(
    dynamo: Dynamo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    monkeypatch.setitem(sys.modules, "pyarrow.parquet", None)
    done = dynamo("export", "cart", tmp_path / "cart.parquet")
    assert (done.exit_code, "pip install 'dynamo-kv[parquet]'" in done.stderr) == (2, True)


def test_oversized_line_is_rejected(
    dynamo: Dynamo, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "RECORD_CHARS_MAX", 1000)
    (tmp_path / "rows").write_text('{"key": "k", "text": ["' + "x" * 2000)
    done = dynamo("import", "cart", tmp_path / "rows")
    assert (done.exit_code, "longer than 1,000" in done.stderr) == (2, True)


@pytest.mark.slow
def test_crdts_export_as_plain_values(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    dynamo("count", "document", "visits", "3")
    dynamo("add", "document", "tags", "b")
    dynamo("add", "document", "tags", "a")
    file = tmp_path / "documents"
    assert dynamo("export", "document", file).stdout == "2 items\n"
    records = {line["key"]: line["values"] for line in lines(file)}
    assert records == {"visits": [3], "tags": [["a", "b"]]}
    refused = dynamo("import", "document", file)
    assert (refused.exit_code, "restore a snapshot" in refused.stderr) == (2, True)
    assert dynamo("import", "copy", file).exit_code == 0
    assert read_table(cluster, "copy")[b"visits", b""] == [b"\x03"]


@pytest.mark.slow
def test_failed_export_suggests_resume(
    dynamo: Dynamo, cluster: ClusterThread, tmp_path: Path
) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1)
    cluster.do(lambda it: [node.rule(QUERY, refuse(failure)) for node in it.nodes.values()])
    for name, helps in (("cart", True), ("cart.parquet", False)):
        done = dynamo("export", "cart", tmp_path / name)
        assert (done.exit_code, "continue with --resume" in done.stderr) == (1, helps)
        assert not (tmp_path / name).exists()


@pytest.mark.slow
def test_strong_table_round_trips(cluster: ClusterThread, dynamo: Dynamo, tmp_path: Path) -> None:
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
        assert ledger.get("k08").version == 1, "unchanged items are not rewritten"
        file.write_text('{"key": "k07", "values": [1, 2]}')
        assert "has siblings" in dynamo("import", "ledger", file).stderr


@pytest.mark.slow
def test_only_an_export_to_stdout_needs_it_open(cluster: ClusterThread, tmp_path: Path) -> None:
    def export(file: str) -> subprocess.CompletedProcess[str]:
        command = [*CLIENT_COMMAND, "--seeds", cluster.seeds, "export", "cart", file]
        closed = ["sh", "-c", 'exec "$@" >&-', "sh", *command]
        return subprocess.run(closed, capture_output=True, text=True, timeout=60, check=False)

    refused = export("-")
    assert refused.returncode == WRONG_USAGE
    assert "standard output is closed" in refused.stderr
    done = export(str(tmp_path / "cart.jsonl"))
    assert (done.returncode, done.stderr) == (0, "")
