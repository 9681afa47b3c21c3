"""What the chaos commands keep of a run, and how they report it."""

import json
from contextlib import AsyncExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import typer

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.runner import Runner

LOGS, DATA = {"n1.log", "clients/client-0.log", "journal-0"}, {"n1/table.mdb", "ballast"}


@pytest.mark.parametrize(
    ("outcome", "keep_data", "expected"),
    [(True, True, set()), (False, False, LOGS), (False, True, LOGS | DATA), (None, False, LOGS)],
    ids=["passed", "failed", "failed with data", "raised"],
)
def test_only_a_failed_run_keeps_its_logs(
    outcome: bool | None,
    keep_data: bool,
    expected: set[str],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def write_files(directory: Path) -> None:
        for name in LOGS | DATA:
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text("text")

    async def execute(directory: Path, stack: AsyncExitStack) -> bool:
        stack.callback(write_files, directory)  # a node also logs while it stops
        if outcome is None:
            raise ExceptionGroup("tasks", [ValueError("the first error")])
        return outcome

    with pytest.raises(ValueError, match="first") if outcome is None else nullcontext():
        Runner(1, tmp_path, as_json=True).run(execute, holds=bool, keep_data=keep_data)
    files = [path.relative_to(tmp_path) for path in tmp_path.rglob("*") if path.is_file()]
    assert {"/".join(path.parts[1:]) for path in files} == expected
    named = capsys.readouterr().err
    assert [str(kept) in named for kept in tmp_path.iterdir()] == [True] * bool(expected)


@pytest.mark.parametrize("holds", [True, False])
def test_json_is_alone_on_stdout(holds: bool, capsys: pytest.CaptureFixture[str]) -> None:
    verdict = Verdict("nothing is lost", holds, "3 reads")
    with pytest.raises(typer.Exit) as ended:
        Runner(7, None, as_json=True).finish(holds, {"seed": 7}, [verdict])
    out, err = capsys.readouterr()
    assert json.loads(out) == {"seed": 7, "verdicts": [verdict._asdict()], "holds": holds}
    assert (ended.value.exit_code, "nothing is lost" in err) == (int(not holds), True)


@pytest.mark.parametrize(
    ("holds", "accepts_inconclusive", "status"),
    [(True, False, 0), (None, True, 0), (None, False, 1), (False, True, 1)],
)
def test_the_verdicts_decide_the_status_of_a_drill(
    holds: bool | None, accepts_inconclusive: bool, status: int, tmp_path: Path
) -> None:
    async def execute(directory: Path, stack: AsyncExitStack) -> SimpleNamespace:
        return SimpleNamespace(verdicts=[Verdict("first", True, ""), Verdict("second", holds, "")])

    runner = Runner(1, tmp_path, as_json=True)
    with pytest.raises(typer.Exit) as ended:
        runner.run_drill(execute, lambda _: {}, accepts_inconclusive=accepts_inconclusive)
    assert ended.value.exit_code == status
