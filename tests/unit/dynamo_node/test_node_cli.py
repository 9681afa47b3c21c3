"""What `dynamo-node` answers to right and wrong usage, and how it logs."""

import json
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import structlog

from dynamo.config import builtin
from dynamo_node.cli import main
from dynamo_node.config.loader import parse
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.observability import logs

Answer = tuple[int, str, str]
Command = Callable[..., Answer]


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str]) -> Command:
    """Run `dynamo-node`; (status, stdout, stderr)."""

    def run(*arguments: str) -> Answer:
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        said = capsys.readouterr()
        return ended.value.code or 0, said.out, said.err  # type: ignore[return-value]

    return run


def test_help_everywhere(command: Command) -> None:
    for arguments in (["--help"], ["up", "--help"], ["run", "--help"]):
        status, out, _ = command(*arguments)
        assert status == 0
        assert "--help" in out


def test_print_config(command: Command) -> None:
    assert command("up", "--print-config")[:2] == (0, CLUSTER_YML.read_text(encoding="utf-8"))
    _, text, _ = command("up", "--print-config", "--nodes", "5", "--port", "8000", "--data", "d")
    assert parse(text) == builtin(5, "d", 8000)


CLUSTER_YML = Path(__file__).resolve().parents[3] / "cluster.yml"

WRONG = [
    [],
    ["down"],
    ["up", "--nodes", "0"],
    ["up", "--nodes", "101"],
    ["up", "--port", "http"],
    ["up", "--port", "65500", "--print-config"],
    ["up", "--config", str(CLUSTER_YML), "--nodes", "3"],
    ["up", "--config", "/nowhere/cluster.yml"],
    ["run", "--name", "n1"],
    ["run", "--config", str(CLUSTER_YML), "--name", "n1", "--log-format", "xml"],
    ["run", "--config", str(CLUSTER_YML), "--name", "n1", "--log-level", "all"],
    ["run", "--config", str(CLUSTER_YML), "--name", "n1", "--cluster-id", "abc"],
    ["run", "--config", str(CLUSTER_YML), "--name", "n1", "--cluster-id", ""],
]


@pytest.mark.parametrize("arguments", WRONG, ids=" ".join)
def test_wrong_usage_is_status_2(command: Command, arguments: list[str]) -> None:
    status, out, err = command(*arguments)
    assert status == 2
    assert out + err


def test_a_wrong_file_is_one_sentence(command: Command, tmp_path: Path) -> None:
    file = tmp_path / "cluster.yml"
    before, after = CLUSTER_YML.read_text(encoding="utf-8").split("w: 2", 1)
    file.write_text(f"{before}w: 4{after}")
    status, _, err = command("up", "--config", str(file))
    assert status == 2
    assert err.count("\n") == 1
    assert f"{file}:{before.count(chr(10)) + 1}: tables.cart.w: W=4 is above N=3" in err


def test_a_directory_that_cannot_be_made_is_one_sentence(command: Command, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    data = str(tmp_path / "file" / "data" / "n1")
    arguments = ("run", "--config", str(CLUSTER_YML), "--name", "n1", "--data", data)
    status, _, err = command(*arguments)
    assert (status, err.count("\n")) == (1, 1)
    assert "cannot be used: Not a directory" in err


def test_a_file_in_place_of_the_directory_is_called_one(command: Command, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    status, _, err = command("up", "--data", str(tmp_path / "file"))
    assert status == 1
    assert err == f"dynamo-node: {tmp_path}/file cannot be used: it is a file, not a directory\n"


def test_a_directory_that_is_run_already_is_one_sentence(command: Command, tmp_path: Path) -> None:
    with ClusterDirectory(tmp_path).lock():
        status, _, err = command("up", "--data", str(tmp_path))
    assert status == 1
    assert err.count("\n") == 1
    assert err.startswith(f"dynamo-node: {tmp_path} is already run by another `dynamo-node up`")


@pytest.fixture
def _logging_restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()


@pytest.mark.usefixtures("_logging_restored")
def test_logs_are_json_lines_with_the_nodes_name(capsys: pytest.CaptureFixture[str]) -> None:
    logs.configure("n7")
    structlog.get_logger().info("synced", groups=3, key=b"k")
    structlog.get_logger().debug("not shown")
    logging.getLogger("grpc").warning("slow %s", "peer")
    ours, theirs = (json.loads(line) for line in capsys.readouterr().err.splitlines())
    assert (ours["event"], ours["groups"], ours["node"]) == ("synced", 3, "n7")
    assert (ours["level"], theirs["level"]) == ("info", "warning")
    assert (theirs["event"], theirs["logger"], theirs["node"]) == ("slow peer", "grpc", "n7")
    thread = threading.Thread(target=structlog.get_logger().info, args=("from a thread",))
    thread.start()
    thread.join()
    assert json.loads(capsys.readouterr().err)["node"] == "n7"


def test_an_event_that_repeats_itself_is_logged_so_often_and_then_counted() -> None:
    now_s = 100.0
    limited = logs.Repetitions(lambda: now_s)

    def passed(event: str) -> dict[str, object] | None:
        with suppress(structlog.DropEvent):
            return dict(limited(None, "warning", {"event": event}))
        return None

    through = [passed("protocol violation") for _ in range(logs.SAME_MAX + 30)]
    assert [*map(bool, through)] == [True] * logs.SAME_MAX + [False] * 30
    assert passed("peer lost") == {"event": "peer lost"}
    now_s += logs.PERIOD_S
    assert passed("protocol violation") == {"event": "protocol violation", "left_out_before": 30}
    assert passed("protocol violation") == {"event": "protocol violation"}


def test_what_clients_do_wrong_is_logged_once_a_minute_for_each_address() -> None:
    now_s = 100.0
    limited = logs.Repetitions(lambda: now_s)

    def left_out(client: str) -> object:
        """Before this line; None: it is left out itself."""
        event = {"event": "protocol violation", "client": client}
        with suppress(structlog.DropEvent):
            return limited(None, "warning", event).get("left_out_before", 0)
        return None

    assert [left_out(f"10.0.0.1:{port}") for port in (1, 2, 3)] == [0, None, None]
    assert left_out("10.0.0.2:1") == 0
    now_s += logs.CLIENT_PERIOD_S
    assert left_out("10.0.0.1:4") == 2


def test_no_more_kinds_of_events_are_counted_than_that() -> None:
    limited = logs.Repetitions()
    for kind in range(logs.KINDS_MAX * 2):
        assert limited(None, "info", {"event": f"event {kind}"})
        assert len(limited._seen) <= logs.KINDS_MAX


@pytest.mark.usefixtures("_logging_restored")
def test_logs_for_people_have_no_colour_in_a_pipe(capsys: pytest.CaptureFixture[str]) -> None:
    logs.configure("n7", "text")
    structlog.get_logger().info("synced", groups=3)
    said = capsys.readouterr().err
    assert "groups=3" in said
    assert "\x1b" not in said
