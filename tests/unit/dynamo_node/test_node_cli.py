"""Usage errors and logging of `dynamo-node`."""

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

CommandResult = tuple[int, str, str]
Command = Callable[..., CommandResult]


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str]) -> Command:
    """Run `dynamo-node`; (status, stdout, stderr)."""

    def run(*arguments: str) -> CommandResult:
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        output = capsys.readouterr()
        return ended.value.code or 0, output.out, output.err  # type: ignore[return-value]

    return run


def test_help_everywhere(command: Command) -> None:
    for arguments in (["--help"], ["up", "--help"], ["run", "--help"]):
        status, out, _ = command(*arguments)
        assert status == 0
        assert "--help" in out


def test_print_config(command: Command) -> None:
    assert command("up", "--print-config", "--nodes", "4")[:2] == (
        0,
        CLUSTER_YML.read_text(encoding="utf-8"),
    )
    _, text, _ = command("up", "--print-config", "--nodes", "5", "--port", "8000", "--data", "d")
    assert parse(text) == builtin(5, "d", 8000)
    _, text, _ = command("up", "--print-config", "--exchange-interval-ms", "30000")
    assert parse(text).timing.exchange_interval_ms == 30_000


CLUSTER_YML = Path(__file__).resolve().parents[3] / "cluster.yml"

WRONG = [
    [],
    ["down"],
    ["up", "--quiet", "--verbose"],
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


def test_invalid_config_gives_a_one_line_error(command: Command, tmp_path: Path) -> None:
    file = tmp_path / "cluster.yml"
    before, after = command("up", "--print-config")[1].split("w: 2", 1)
    file.write_text(f"{before}w: 4{after}")
    status, _, err = command("up", "--config", str(file))
    assert status == 2
    assert err.count("\n") == 1
    assert f"{file}:{before.count(chr(10)) + 1}: tables.cart.w: W=4 is above N=3" in err


def test_unusable_directory_gives_a_one_line_error(command: Command, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    data = str(tmp_path / "file" / "data" / "n1")
    arguments = ("run", "--config", str(CLUSTER_YML), "--name", "n1", "--data", data)
    status, _, err = command(*arguments)
    assert (status, err.count("\n")) == (1, 1)
    assert "cannot be used: Not a directory" in err


def test_file_as_data_directory_is_rejected(command: Command, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    status, _, err = command("up", "--data", str(tmp_path / "file"))
    assert status == 1
    problem = "cannot be used: it is a file, not a directory; choose another --data"
    assert err == f"dynamo-node: {tmp_path}/file {problem}\n"


def test_locked_directory_gives_a_one_line_error(command: Command, tmp_path: Path) -> None:
    with ClusterDirectory(tmp_path).lock():
        status, _, err = command("up", "--data", str(tmp_path))
    assert status == 1
    assert err.count("\n") == 1
    assert err.startswith(f"dynamo-node: {tmp_path} is in use by another `dynamo-node up`")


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


@pytest.mark.usefixtures("_logging_restored")
def test_repeated_library_warning_is_dropped_without_raising(
    capsys: pytest.CaptureFixture[str],
) -> None:
    logs.configure("n7")
    for _ in range(logs.REPEATS_MAX + 5):
        logging.getLogger("asyncio").warning("send failed")
    assert capsys.readouterr().err.count("send failed") == logs.REPEATS_MAX


@pytest.mark.usefixtures("_logging_restored")
def test_the_level_of_a_logger_in_use_changes(capsys: pytest.CaptureFixture[str]) -> None:
    logs.configure("n7")
    log = structlog.get_logger()
    for level, count in ("debug", 3), ("warning", 1), ("info", 2):
        logs.set_level(level)
        for emit in log.debug, log.info, log.warning:
            emit("event")
        assert len(capsys.readouterr().err.splitlines()) == count


def test_repeated_events_are_dropped_and_counted() -> None:
    now_s = 100.0
    limiter = logs.RateLimiter(lambda: now_s)

    def passed(event: str) -> dict[str, object] | None:
        with suppress(structlog.DropEvent):
            return dict(limiter(None, "warning", {"event": event}))
        return None

    through = [passed("protocol violation") for _ in range(logs.REPEATS_MAX + 30)]
    assert [*map(bool, through)] == [True] * logs.REPEATS_MAX + [False] * 30
    assert passed("peer lost") == {"event": "peer lost"}
    now_s += logs.PERIOD_S
    assert passed("protocol violation") == {"event": "protocol violation", "left_out_before": 30}
    assert passed("protocol violation") == {"event": "protocol violation"}


def test_client_errors_are_limited_per_host() -> None:
    now_s = 100.0
    limiter = logs.RateLimiter(lambda: now_s)

    def left_out(client: str) -> object:
        """Return the number dropped before this event, or None if it is dropped too."""
        event = {"event": "protocol violation", "client": client}
        with suppress(structlog.DropEvent):
            return limiter(None, "warning", event).get("left_out_before", 0)
        return None

    assert [left_out(f"10.0.0.1:{port}") for port in (1, 2, 3)] == [0, None, None]
    assert left_out("10.0.0.2:1") == 0
    now_s += logs.CLIENT_PERIOD_S
    assert left_out("10.0.0.1:4") == 2


def test_tracked_events_are_bounded() -> None:
    limiter = logs.RateLimiter()
    for kind in range(logs.KINDS_MAX * 2):
        assert limiter(None, "info", {"event": f"event {kind}"})
        assert len(limiter._counts) <= logs.KINDS_MAX


@pytest.mark.usefixtures("_logging_restored")
def test_text_logs_have_no_colour_in_a_pipe(capsys: pytest.CaptureFixture[str]) -> None:
    logs.configure("n7", "text")
    structlog.get_logger().info("synced", groups=3)
    output = capsys.readouterr().err
    assert "groups=3" in output
    assert "\x1b" not in output


@pytest.mark.usefixtures("_logging_restored")
@pytest.mark.parametrize("log_format", ["json", "text"])
def test_tracebacks_omit_local_variables(
    capsys: pytest.CaptureFixture[str], log_format: logs.LogFormat
) -> None:
    def fail(header: str) -> None:
        raise ValueError("no good")

    logs.configure("n7", log_format)
    for logger in (structlog.get_logger(), logging.getLogger("asyncio")):
        try:
            fail("terces"[::-1])
        except ValueError:
            logger.exception("handler failed")
    output = capsys.readouterr().err
    assert output.count("ValueError") >= 2
    assert "secret" not in output


def test_audit_entries_are_never_dropped() -> None:
    limiter = logs.RateLimiter()
    for _ in range(logs.REPEATS_MAX + 1):
        assert limiter(None, "info", {"event": "audit"})
