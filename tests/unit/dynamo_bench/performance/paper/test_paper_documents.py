"""Saving, loading and rendering experiment results."""

from pathlib import Path

import pytest

from dynamo_bench.cli import main
from dynamo_bench.performance.paper import partitioning
from dynamo_bench.performance.paper.document import Column, Experiment, Table
from dynamo_bench.performance.paper.page import load_experiments, render_page

MACHINE = {
    "date": "2026-01-02T03:04:05+00:00",
    "cores": 2,
    "processor": "a processor",
    "python": "3.11.7",
    "load_average": [0.1, 0.2, 0.3],
}
TABLE = Table(
    "Latency",
    [Column("way"), Column("99th, ms", ".1f"), Column("failed", ".1%")],
    [["a", 1234.56, 0.5], ["b", None, 0.0]],
)
EXPERIMENT = Experiment(
    "one", "One", "Section 1", "It was so.", "Done so.", [TABLE], MACHINE, {"a": [1]}
)


def test_table_as_markdown() -> None:
    assert TABLE.as_markdown().splitlines() == [
        "Latency",
        "",
        "| way | 99th, ms | failed |",
        "| --- | ---: | ---: |",
        "| a | 1234.6 | 50.0 % |",
        "| b | – | 0.0 % |",
    ]


def test_saved_experiment_loads_and_renders(tmp_path: Path) -> None:
    EXPERIMENT.save(tmp_path)
    (read,) = load_experiments(tmp_path, ["none", "one"])
    assert read == EXPERIMENT
    written = render_page([read, read])
    assert (tmp_path / "one.md").read_text() == f"{read.as_section().text}\n\n{read.provenance}\n"
    assert written.count(read.as_section().text) == 2
    assert written.count("Measured on 2 cores (a processor)") == 1


def test_bad_experiment_file_is_identified(tmp_path: Path) -> None:
    (tmp_path / "one.json").write_text('{"format": 1}')
    with pytest.raises(ValueError, match=r"one\.json is not an experiment"):
        load_experiments(tmp_path, ["one"])


def test_the_command_writes_both_files_and_the_page(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(partitioning, "RINGS", 1)
    monkeypatch.setattr(partitioning, "KEYS", 1000)
    monkeypatch.setattr(partitioning, "SIZES", (("1", (10,)),))
    monkeypatch.setattr(partitioning, "IN_FIGURE_6", (("3", 60),))
    with pytest.raises(SystemExit) as ended:
        main(["paper", "partitioning", "--out", str(tmp_path), "--page", str(tmp_path / "p.md")])
    assert not ended.value.code
    assert "Load balancing efficiency" in capsys.readouterr().out
    section, provenance = (tmp_path / "partitioning.md").read_text().rsplit("\n\n", 1)
    assert (tmp_path / "p.md").read_text().endswith(f"{provenance}\n{section}\n")
