"""The command `dynamo`: what it prints, and its exit statuses."""

import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from fakes.cluster import leave_puts_unknown, refuse
from fakes.cluster_thread import ClusterThread, cluster_thread
from typer.testing import CliRunner

from dynamo.errors import Code, Failure
from dynamo.messages.kv import GET, PUT
from dynamo_client.cli import app
from dynamo_client.cli.commands.status import describe_hot_keys
from dynamo_client.cli.input import read_value
from dynamo_client.cli.key_names import KeyNames

Dynamo = Callable[..., Any]


@pytest.fixture(scope="module")
def shared() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: ClusterThread) -> ClusterThread:
    shared.do(lambda it: [node.clear() for node in it.nodes.values()])
    return shared


@pytest.fixture
def dynamo(cluster: ClusterThread) -> Dynamo:
    return lambda *words, **more: CliRunner().invoke(
        app, ["--seeds", cluster.seeds, *words], **more
    )


def json_output(result: Any) -> Any:
    return json.loads(result.stdout)


@pytest.mark.slow
def test_put_get_delete(dynamo: Dynamo) -> None:
    assert dynamo("put", "cart", "alice", "apples").exit_code == 0
    result = dynamo("get", "cart", "alice")
    assert (result.exit_code, result.stdout) == (0, "apples\n")
    assert dynamo("put", "cart", "alice", "pears").exit_code == 0
    assert dynamo("get", "cart", "alice").stdout == "pears\n"
    assert dynamo("delete", "cart", "alice").exit_code == 0
    result = dynamo("get", "cart", "alice")
    assert (result.exit_code, result.stdout) == (3, "")
    assert "not in cart" in result.stderr
    assert dynamo("delete", "cart", "alice").exit_code == 3


@pytest.mark.slow
def test_count_add_remove(dynamo: Dynamo) -> None:
    assert dynamo("count", "document", "post").stdout == "applied: 1 now\n"
    assert json_output(dynamo("--json", "count", "document", "post", "-4"))["value"] == -3
    assert dynamo("get", "document", "post").stdout == "-3\n"
    for elements in (["red"], ["blue", "grey", "-1"]):
        assert dynamo("add", "document", "page", *elements, "--field", "tags").exit_code == 0
    result = dynamo("count", "document", "page", "2", "--field", "seen", "--field", "today")
    assert result.stdout == "applied: 2 now\n"
    result = dynamo("--json", "remove", "document", "page", "red", "-1", "grey", "--field", "tags")
    assert json_output(result)["outcome"] == "applied"
    shown = {"tags": ["blue"], "seen": {"today": 2}}
    assert json_output(dynamo("--json", "get", "document", "page"))["values"] == [shown]
    assert dynamo("delete", "document", "page").exit_code == 0
    assert dynamo("count", "cart", "alice").exit_code == 2


def test_get_with_blocking_repair(dynamo: Dynamo, cluster: ClusterThread) -> None:
    dynamo("put", "cart", "carol", "apples")
    assert dynamo("get", "cart", "carol", "--blocking-repair").stdout == "apples\n"
    asked: list[bool] = []
    cluster.do(lambda it: asked.extend(raw[9] for raw in it.requests(GET)))
    assert set(asked) == {True}  # the client repeats a slow request at another node


@pytest.mark.slow
def test_siblings_are_printed_with_the_context_that_merges_them(dynamo: Dynamo) -> None:
    dynamo("put", "cart", "bob", "apples", "--blind", "--sort-key", "s")
    dynamo("put", "cart", "bob", "pears", "--blind", "--sort-key", "s")
    result = dynamo("get", "cart", "bob", "--sort-key", "s")
    head, *values, context = result.stdout.splitlines()
    assert (result.exit_code, head) == (0, "2 siblings:")
    assert {line.split(": ")[1] for line in values} == {"apples", "pears"}
    assert "put with this --context" in result.stderr
    words = ["--sort-key", "s", "--context", context.removeprefix("context: ")]
    assert dynamo("put", "cart", "bob", "both", *words).exit_code == 0
    assert dynamo("get", "cart", "bob", "--sort-key", "s").stdout == "both\n"


@pytest.mark.slow
def test_strong_tables_have_versions(dynamo: Dynamo) -> None:
    assert dynamo("get", "ledger", "alice").exit_code == 3
    assert dynamo("put", "ledger", "alice", "100", "--if-version", "0").exit_code == 0
    result = dynamo("get", "ledger", "alice")
    assert (result.exit_code, result.stdout, result.stderr) == (0, "100\n", "version 1\n")
    refused = dynamo("--json", "put", "ledger", "alice", "5", "--if-version", "0")
    assert refused.exit_code == 1
    assert json_output(refused)["value"] == "100"
    assert dynamo("scan", "ledger").stdout == "alice\t\t100\n"
    (item,) = json_output(dynamo("--json", "query", "ledger", "alice"))["items"]
    assert item == {"key": "alice", "sort_key": "", "values": ["100"], "version": 1}
    assert dynamo("delete", "ledger", "alice", "--if-version", "2").exit_code == 1
    assert dynamo("delete", "ledger", "alice").exit_code == 0
    assert dynamo("put", "cart", "alice", "5", "--if-version", "0").exit_code == 2


@pytest.mark.slow
def test_increment_prints_the_sum(dynamo: Dynamo) -> None:
    assert dynamo("increment", "ledger", "stock", "--must-exist").exit_code == 3
    assert dynamo("increment", "ledger", "stock", "3", "--ttl", "1h").stdout == "3\n"
    assert dynamo("increment", "ledger", "stock", "-4", "--minimum", "-1").stdout == "-1\n"
    refused = dynamo("--json", "increment", "ledger", "stock", "2", "--maximum", "0")
    assert (refused.exit_code, json_output(refused)["value"]) == (1, -1)
    dynamo("put", "ledger", "stock", "text")
    assert "not a 64-bit integer" in dynamo("increment", "ledger", "stock").stderr
    assert "not a strong table" in dynamo("increment", "cart", "stock").stderr
    dynamo("delete", "ledger", "stock")


def test_conflict_is_reported(dynamo: Dynamo) -> None:
    assert "has version 0" in dynamo("put", "ledger", "seat", "bob", "--if-version", "7").stderr


def test_oversized_numbers_are_usage_errors(dynamo: Dynamo) -> None:
    huge = str(1 << 70)
    assert dynamo("put", "ledger", "seat", "bob", "--if-version", huge).exit_code == 2
    assert dynamo("table", "create", "wide", f"n={huge}").exit_code == 2


@pytest.mark.slow
def test_a_lock_on_the_command_line(dynamo: Dynamo) -> None:
    assert dynamo("put", "ledger", "lock", "me", "--if-version", "0", "--ttl", "30s").exit_code == 0
    assert dynamo("touch", "ledger", "lock", "--ttl", "1m").stdout == "touched\n"
    lost = dynamo("--json", "touch", "ledger", "lock", "--ttl", "1m", "--if-version", "7")
    assert (lost.exit_code, json_output(lost)["value"]) == (1, "me")
    assert dynamo("touch", "ledger", "nothing", "--ttl", "1m").exit_code == 3
    assert dynamo("touch", "cart", "alice", "--ttl", "1m", "--if-version", "1").exit_code == 2


@pytest.mark.slow
def test_values_from_files_and_json(dynamo: Dynamo, tmp_path: Path) -> None:
    (tmp_path / "value").write_bytes(b"\x00\xff")
    dynamo("put", "cart", "raw", "--raw-file", str(tmp_path / "value"))
    assert dynamo("get", "cart", "raw").stdout == "base64:AP8=\n"
    assert json_output(dynamo("--json", "get", "cart", "raw"))["values"] == [{"base64": "AP8="}]
    dynamo("put", "cart", "raw", "--raw-file", "-", input=b"text")
    assert dynamo("get", "cart", "raw").stdout == "text\n"
    dynamo("put", "cart", "json", '{"a": [1, null, "ü"]}', "--json-value")
    assert dynamo("get", "cart", "json").stdout == '{"a": [1, null, "ü"]}\n'


@pytest.mark.slow
def test_a_value_may_come_from_standard_input(dynamo: Dynamo) -> None:
    for words, typed, value in (
        (["-"], "apples\npears\n", "apples\npears\n"),
        (["-", "--json-value"], '["apples"]\n', ["apples"]),
        (["--json-value", '"-"'], "", "-"),
    ):
        assert dynamo("put", "cart", "typed", *words, input=typed).exit_code == 0
        assert json_output(dynamo("--json", "get", "cart", "typed"))["values"] == [value]
    result = dynamo("put", "cart", "typed", "-", input=b"\xff")
    assert (result.exit_code, "--raw-file -" in result.stderr) == (2, True)


def test_stdin_prompts_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    ours, theirs = os.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs) as terminal:
        monkeypatch.setattr(sys, "stdin", terminal)
        keyboard.write(b"apples\n\x04")
        assert read_value("-", None) == "apples\n"
    json_output = "reading the value from the terminal; Ctrl-D on a new line ends it\n"
    assert capsys.readouterr().err == json_output


@pytest.mark.slow
def test_json_output(dynamo: Dynamo) -> None:
    written = json_output(dynamo("--json", "put", "session", "alice", "1"))
    assert written["outcome"] == "applied"
    read = json_output(dynamo("--json", "get", "session", "alice"))
    assert read == {
        "table": "session",
        "key": "alice",
        "sort_key": "",
        "found": True,
        "values": ["1"],
        "context": read["context"],
    }
    missing = dynamo("--json", "get", "session", "nobody")
    assert (missing.exit_code, json_output(missing)["found"]) == (3, False)
    assert json_output(dynamo("--json", "status"))["nodes"]["n1"]["state"] == "serving"
    assert len(json_output(dynamo("--json", "ring"))["preference_lists"]) == 256


def test_hot_keys_are_named() -> None:
    item = {"table": "cart", "key": b"alice", "sort_key": b"", "share": 0.314, "per_second": 5200}
    nodes = {"n1": {"hottest": [item]}, "n2": {"state": "unreachable"}}
    assert describe_hot_keys(nodes, {}, KeyNames()) == ["hot at n1: cart alice, 31% (5200/s)"]


def test_status_and_ring_as_text(dynamo: Dynamo) -> None:
    status = dynamo("status")
    assert "serving" in status.stdout
    assert "alive to n2, n3 for" in status.stdout
    assert "table cart: N/R/W 3/2/2, siblings, sloppy" in status.stdout
    assert "\x1b" not in status.stdout
    assert "256 partitions" in dynamo("ring").stdout
    located = json_output(dynamo("--json", "ring", "cart", "alice"))
    assert located["owners"] == json_output(dynamo("--json", "ring"))["preference_lists"][157][:3]
    assert [dynamo("ring", *words).exit_code for words in (["cart"], ["typo", "alice"])] == [2, 2]


def test_not_applied_exits_1_with_quorum_details(dynamo: Dynamo, cluster: ClusterThread) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1, (("n9", "unreachable"),))
    cluster.do(lambda it: [node.rule(PUT, refuse(failure)) for node in it.nodes.values()])
    result = dynamo("put", "cart", "alice", "1")
    assert result.exit_code == 1
    assert "not applied: " in result.stderr
    assert "needed 2, got 1 of 1 asked (n9: unreachable)" in result.stderr
    answer = dynamo("--json", "put", "cart", "alice", "1")
    assert answer.exit_code == 1
    assert {
        "error": "quorum not reached",
        "outcome": "not applied",
        "needed": 2,
        "got": 1,
        "causes": {"n9": "unreachable"},
    }.items() <= json_output(answer).items()


@pytest.mark.slow
def test_unknown_outcome_exits_4_and_can_be_checked(dynamo: Dynamo, cluster: ClusterThread) -> None:
    cluster.do(leave_puts_unknown)
    result = dynamo("put", "cart", "carol", "1")
    assert result.exit_code == 4
    assert "ask later: dynamo outcome " in result.stderr
    id = result.stderr.split("ask later: dynamo outcome ")[1].strip()
    asked = dynamo("outcome", id)
    assert (asked.exit_code, asked.stdout) == (1, "not applied\n")
    again = json_output(dynamo("--json", "put", "cart", "carol", "1"))
    assert (again["outcome"], again["error"]) == ("unknown", "outcome unknown")
    assert (
        json_output(dynamo("--json", "outcome", again["operation_id"]))["outcome"] == "not applied"
    )


@pytest.mark.slow
def test_negative_numbers_as_keys_and_values(dynamo: Dynamo) -> None:
    assert dynamo("put", "cart", "-5", "-1.5", "--w", "3").exit_code == 0
    assert dynamo("get", "cart", "-5").stdout == "-1.5\n"
    assert dynamo("put", "cart", "-5", "--", "--dashes").exit_code == 0
    assert dynamo("get", "--r", "2", "cart", "-5").stdout == "--dashes\n"
    assert dynamo("delete", "cart", "-5").exit_code == 0


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["put", "cart", "-5", "--blnid"], "No such option: --blnid"),
        (["put", "cart", "k", "-x"], "a KEY or VALUE that begins with - goes after --"),
        (["table", "create", "t", "--regions", "eu:3"], "as FIELD=VALUE: regions="),
        (["get", "cart", "k", "--seeds", "a:1"], "it goes before the command: dynamo --seeds"),
        (["member", "plan", "leave", "n1", "--data"], "it goes before the command: dynamo --data"),
        (["get", "nope", "k"], "the tables are cart, catalog, copy, document, ledger, session"),
        (["get", "cart", "k" * 2000], "1024"),
        (["get", "cart", "k", "--r", "4"], "R=4"),
        (["put", "cart", "k", "v", "--w", "0"], "W=0"),
        (["put", "cart", "k", "v", "--context", "abcd"], "context"),
        (["put", "cart", "k", "v", "--context", "ü"], "context"),
        (["put", "cart", "k", "v", "--context", "abcd", "--blind"], "not both"),
        (["put", "cart", "k"], "VALUE"),
        (["put", "cart", "k", "v", "--raw-file", "f"], "VALUE"),
        (["put", "cart", "k", "--raw-file", "/no/such/file"], "cannot be read"),
        (["put", "cart", "k", "{", "--json-value"], "not JSON"),
        (["put", "document", "k", "v"], "`dynamo count`"),
        (["count", "ledger", "k"], "ledger is a strong table: it has no counters"),
        (["outcome", "nonsense"], "operation id"),
        (["frobnicate"], "frobnicate"),
        (["get", "cart"], "KEY"),
    ],
)
def test_usage_error_exits_2_with_one_message(
    dynamo: Dynamo, words: list[str], message: str
) -> None:
    result = dynamo(*words)
    assert result.exit_code == 2, result.output
    assert message in result.stderr
    assert "Traceback" not in result.output


def test_invalid_cursor_is_not_suggested_for_resuming(dynamo: Dynamo) -> None:
    result = dynamo("watch", "cart", "--cursor", "abcd")
    assert (result.exit_code, "continue with" in result.stderr) == (2, False)


def test_invalid_seed_exits_2() -> None:
    result = CliRunner().invoke(app, ["--seeds", "a:b:c", "status"])
    assert (result.exit_code, "seed" in result.stderr) == (2, True)


def test_other_service_at_a_seed_gets_no_start_hint() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def greet() -> None:
            with listener.accept()[0] as connection:
                connection.sendall(b"SSH-2.0-OpenSSH_9.2\r\n")

        threading.Thread(target=greet).start()
        port = listener.getsockname()[1]
        result = CliRunner().invoke(app, ["--seeds", f"127.0.0.1:{port}", "status"])
    assert result.exit_code == 1
    assert result.stderr == (
        f"dynamo: no node answered at 127.0.0.1:{port}: "
        "the connection began with b'SSH-2.0-', not with a hello\n"
    )


HEAVY = {"grpc", "rich", "prometheus_client", "structlog", "yaml", "lmdb", "dynamo.wire.version"}
READS = """
import sys
from dynamo_client.cli import main
try:
    main(sys.argv[1:])
finally:
    print(*sys.modules)
"""


@pytest.mark.slow
def test_a_get_imports_nothing_heavy(cluster: ClusterThread, dynamo: Dynamo) -> None:
    dynamo("put", "cart", "alice", "apples")
    options = ["--seeds", cluster.seeds, "--timeout-ms", "20000"]
    command = [sys.executable, "-P", "-c", READS, *options, "get", "cart", "alice"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    value, modules = done.stdout.splitlines()
    assert (done.returncode, value) == (0, "apples")
    assert HEAVY & set(modules.split()) == set()


@pytest.mark.slow
def test_unreachable_cluster_exits_1_with_one_message() -> None:
    command = [sys.executable, "-m", "dynamo_client.cli", "--seeds", "127.0.0.1:1", "get", "t", "k"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert result.returncode == 1
    assert result.stdout == ""
    assert result.stderr.startswith("dynamo: no node answered at 127.0.0.1:1: connection refused.")
    assert "make run" in result.stderr
    assert len(result.stderr.splitlines()) == 1


@pytest.mark.slow
def test_query_and_scan(dynamo: Dynamo) -> None:
    days = ["2024-01-15", "2024-02-01", "2024-02-15"]
    for day in days:
        dynamo("put", "catalog", "erin", f"of {day}", "--sort-key", day)
    lines = [f"{day}\tof {day}" for day in days]
    result = dynamo("query", "catalog", "erin", "--from", "2024-02")
    assert (result.exit_code, result.stdout.splitlines()) == (0, lines[1:])
    assert dynamo("query", "catalog", "erin", "--to", days[1]).stdout.splitlines() == lines[:1]
    first = dynamo("query", "catalog", "erin", "--limit", "2", "--reverse")
    assert first.stdout.splitlines() == lines[:0:-1]
    *_, cursor = first.stderr.split()
    words = ("--reverse", "--after", cursor)
    assert dynamo("query", "catalog", "erin", *words).stdout.splitlines() == lines[:1]
    assert dynamo("scan", "catalog").stdout.splitlines() == [f"erin\t{line}" for line in lines]
    (item,) = json_output(dynamo("--json", "query", "catalog", "erin", "--prefix", days[0]))[
        "items"
    ]
    assert (item["key"], item["sort_key"], item["values"]) == ("erin", days[0], [f"of {days[0]}"])
    assert dynamo("query", "catalog", "nobody").exit_code == 0
    result = dynamo("scan", "catalog", "--after", "nonsense")
    assert (result.exit_code, "cursor" in result.stderr) == (2, True)


@pytest.mark.slow
def test_touch(dynamo: Dynamo) -> None:
    assert dynamo("put", "cart", "tess", "apples", "--ttl", "30m").exit_code == 0
    result = dynamo("touch", "cart", "tess", "--ttl", "12h")
    assert (result.exit_code, result.stdout) == (0, "touched\n")
    assert json_output(dynamo("--json", "touch", "cart", "tess", "--ttl", "never"))["found"] is True
    assert dynamo("touch", "cart", "nobody", "--ttl", "12h").exit_code == 3
    assert dynamo("touch", "cart", "tess", "--ttl", "soon").exit_code == 2
    assert dynamo("touch", "cart", "tess").exit_code == 2, "the table has none"


def test_help_puts_every_command_in_a_section(dynamo: Dynamo) -> None:
    text = dynamo("--help").stdout
    assert text.index("Items:") < text.index("  get ") < text.index("Maintenance:")
    assert "Other commands" not in text
