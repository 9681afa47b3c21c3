"""Options and exit statuses of `dynamo-bench`."""

import json
from pathlib import Path

import pytest
from samples.bench_samples import run_bench

from dynamo.toolkit.process.extras import format_install_line
from dynamo_bench.harness.retail.dataset import SAMPLE


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("run", "--reads"),
        ("sweep", "--quick"),
        ("tune", "--survive"),
        ("shop", "--address"),
        ("replay", "--verify-only"),
        ("retail", "--month"),
        ("compare", "--rounds"),
        ("strong", "--rounds"),
        ("predict", "--fit"),
        ("paper", "--rounds"),
        ("report", "--png"),
        ("history", "--png"),
        ("peers", "--cassandra"),
        ("yardstick", "--fdatasync"),
        ("data", "--from"),
    ],
)
def test_every_command_has_help(
    command: str, option: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_bench(command, "--help") == 0
    assert option in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [
        ("run", "--workload", "delete"),
        ("run", "--concurrency", "65", "--keys", "64"),
        ("run", "--reads", "nobody"),
        ("sweep", "nowhere", "--faults", "none,gremlins"),
        ("sweep", "nowhere", "--delays", "no such file"),
        ("tune", "--fit", "wan", "--seeds", "localhost:1"),
        ("tune", "--fit", "wan", "--stale", "0.1%"),
        ("tune", "--fit", "wan", "--survive", "me"),
        ("tune", "--fit", "wan", "--trial"),
        ("tune", "--fit", "wan", "--trial", "--survive", "0-nodes"),
        ("tune", "--fit", "wan", "--accept-loss"),
        ("tune", "--fit", "wan", "--nodes", "2", "--zones", "3"),
        ("tune", "--fit", "wan", "--nodes", "4", "--n", "5"),
        ("tune", "--fit", "wan", "--report", "no such directory/report.html"),
        ("tune", "--rtt", "eu:us=80", "--nodes", "6"),
        ("peers", "--failover", "--only", "cassandra"),
        ("peers", "--failover", "--rate", "5"),
        ("peers", "--outages", "--only", "cassandra"),
        ("peers", "--outages", "--failover"),
        ("sync", "--compiled", "."),
        ("sync", "--web-workers", "1", "--compiled", "absent"),
        ("tune", "--fit", "wan", "--rate", "5"),
        ("shop", "--workload", "sell"),
        ("yardstick", "--concurrency", "1,many"),
        ("replay", "no such file"),
        ("predict", "--fit", "no such file"),
        ("predict",),
        ("paper", "figure 9"),
        ("report", "no such directory"),
        ("peers", "--only", "redis,mysql"),
        ("peers", "--library", "--only", "redis"),
        ("compare", "--release", "HEAD", "--history", "file"),
        ("compare", "--light"),
        ("history", "no such file"),
        ("compare", "--keys", "1000000", "--history", "file"),
        ("predict", "--fit", "wan", "--seeds", "127.0.0.1:1"),
        ("predict", "--verify", "--n", "1"),
        ("predict", "--verify", "--delay-ms", "5"),
    ],
)
def test_usage_errors_exit_with_2(arguments: tuple[str, ...]) -> None:
    assert run_bench(*arguments) == 2


def test_a_missing_extra_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        "dynamo.toolkit.process.command.find_spec", lambda name: None if name == "numpy" else name
    )
    assert run_bench("run") == 1
    assert f"numpy not installed; {format_install_line('bench')}" in capsys.readouterr().err


def test_data_rejects_the_wrong_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_bench("data", "--from", str(SAMPLE), "--to", str(tmp_path / "x.csv.gz")) == 1
    assert "expected 541909 rows" in capsys.readouterr().err


def test_predict_prints_json_and_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    arguments = ("predict", "--fit", "lnkd-disk", "--n", "2", "--k", "2", "--trials", "10000")
    assert run_bench(*arguments, "--json") == 0
    document = json.loads(capsys.readouterr().out)
    assert [(cell["r"], cell["w"]) for cell in document["cells"]] == [
        (1, 1),
        (1, 2),
        (2, 1),
        (2, 2),
    ]
    assert set(document["cells"][0]) == {
        "r",
        "w",
        "read_p50_ms",
        "read_p999_ms",
        "write_p50_ms",
        "write_p999_ms",
        "p_consistent_at_0",
        "t_visibility_999_ms",
        "p_within_k",
        "p_failed",
    }
    assert document["cells"][0]["p_within_k"] == 0.75
    assert run_bench(*arguments) == 0
    assert "75.00%" in capsys.readouterr().out


def test_unreachable_cluster_prints_an_error(
    closed_address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_bench("run", "--seeds", closed_address, "--duration", "0.1", "--keys", "64") == 1
    assert capsys.readouterr().err.startswith("dynamo-bench: ")


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.usefixtures("counted_time")
def test_yardstick_measures_puts_and_gets(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--concurrency", "4", "--seconds", "0.1", "--dir", str(tmp_path), "--json"]
    assert run_bench("yardstick", *options) == 0
    measured = json.loads(capsys.readouterr().out)
    assert set(measured) == {"put × 4", "get × 4"}
    assert measured["put × 4"]["ops_per_s"] > 0


def test_help_puts_every_command_in_a_group(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_bench("--help") == 0
    brief = capsys.readouterr().out
    assert [each in brief for each in ("  tune ", "--help-all", "chaos")] == [True, True, False]
    assert run_bench("--help-all") == 0
    output = capsys.readouterr().out
    assert output.index("Choose N, R and W:") < output.index("  run ") < output.index("project:")
    assert "Other commands" not in output
