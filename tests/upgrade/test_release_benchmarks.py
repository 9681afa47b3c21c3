"""`dynamo-bench` can measure and tune a release, at its smallest size."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest
from plugins.stages import RELEASE
from processes.cluster_process import run

from dynamo_bench.cli import main
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.releases import build_python_command, extract_release

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.mark.parametrize(
    ("command", "cases", "figures"),
    [
        (("dynamodb", "--items", "512"), 14, {"throughput", "cpu"}),
        (("compare",), 7, {"throughput", "cpu"}),
        (("transactions",), 4, {"throughput", "cpu", "latency"}),
    ],
)
def test_every_case_has_its_ratios(
    command: tuple[str, ...],
    cases: int,
    figures: set[str],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(Path(__file__).parents[2])
    with pytest.raises(SystemExit) as caught:
        main([*command, "--release", RELEASE, "--rounds", "1", "--seconds", "0.2", "--json"])
    output = capsys.readouterr()
    assert caught.value.code == 0, output.err
    ratios = json.loads(output.out)["release_ratios"]
    assert [set(each) for each in ratios.values()] == [figures] * cases


def test_a_light_load_is_compared(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(Path(__file__).parents[2])
    with pytest.raises(SystemExit) as caught:
        main(["compare", "--light", "--release", RELEASE, "--rounds=1", "--seconds=0.5", "--json"])
    output = capsys.readouterr()
    assert caught.value.code == 0, output.err
    rows = json.loads(output.out)["light_load"]
    assert list(rows) == ["500 requests a second", "idle"]
    for row in rows.values():
        assert row["ratio"] == pytest.approx(row["cores"] / row["release_cores"])


async def test_the_nodes_of_the_last_release_can_be_tuned(tmp_path: Path) -> None:
    python = build_python_command(extract_release(RELEASE, tmp_path, Path(__file__).parents[2]))
    program = str(Path(sys.executable).with_name("dynamo-bench"))
    async with Cluster(tmp_path, python=python) as cluster:

        async def bench(*arguments: str) -> dict[str, Any]:
            result = await run(
                program, *arguments, "--seeds", cluster.seeds, "--json", cwd=tmp_path
            )
            assert result.status == 0, result.all_output()
            return dict(json.loads("".join(result.out)))

        options = "--keys", "10", "--rate", "200", "--duration", "1", "--warm-up", "0"
        assert (await bench("run", *options))["operations"] > 0
        advice = await bench("tune", "--trial", "--seconds", "2", "--rate", "300")
        assert advice["proposed"]["modelled"]["write_p50_ms"] > 0
        assert advice["load"]["source"].startswith("Measured")
        assert len((await bench("predict", "--trials", "1000"))["cells"]) == 9
