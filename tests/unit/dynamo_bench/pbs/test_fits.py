"""Files of delays: what they may say, and what is said of a wrong one."""

from pathlib import Path

import numpy as np
import pytest

from dynamo_bench.tuning.pbs.fits import BadFit, Fit, Mixture, Pareto, Samples, fit_called, fit_of
from dynamo_bench.tuning.pbs.wars import drawn

ONE = {"share": 1, "exponential": 0.05}


def test_what_is_not_said_is_as_the_one_before() -> None:
    w, a = [ONE], [0.2, 0.3]
    fit = fit_of({"w": w, "a": a})
    assert (fit.a, fit.r, fit.s, fit.remote_ms) == (Samples((0.2, 0.3)),) * 3 + (0.0,)
    assert fit_of({"w": w, "s": a}).r == fit.w


def test_a_file_gives_the_delays_it_describes(tmp_path: Path) -> None:
    file = tmp_path / "mine.yml"
    file.write_text(
        "w: [{share: 0.25, pareto: [100, 50]}, {share: 0.75, exponential: 0.5}]\n"
        "a: [1, 2, 2, 3]\nremote_ms: 10\n"
    )
    fit = fit_called(str(file))
    random = np.random.default_rng(1)
    w, a = drawn(fit.w, (100_000,), random), drawn(fit.a, (100_000,), random)
    assert np.mean(w >= 100) == pytest.approx(0.25, abs=0.01)
    assert np.mean(w[w < 100]) == pytest.approx(2, rel=0.02)
    assert np.mean(a == 2) == pytest.approx(0.5, abs=0.01)
    assert fit.remote_ms == 10


def test_the_published_fits_are_those_of_table_3() -> None:
    ssd, disk = fit_called("lnkd-ssd"), fit_called("lnkd-disk")
    assert disk == Fit(disk.w, *ssd[1:])
    assert isinstance(disk.w, Mixture)
    assert disk.w.parts[0] == Pareto(0.38, 1.05, 1.51)
    assert fit_called("wan") == disk._replace(remote_ms=75)


@pytest.mark.parametrize(
    ("told", "words"),
    [
        ([], "a map of w"),
        ({"a": [1]}, "a map of w"),
        ({"w": [1], "q": [1]}, "nothing is called q"),
        ({"w": []}, "w: a list"),
        ({"w": [1], "r": 3}, "r: a list"),
        ({"w": [1, "x"]}, "w: 'x' is text"),
        ({"w": [float("nan")]}, "w: nan is no number"),
        ({"w": [ONE, ONE]}, "the shares are 2 together"),
        ({"w": [{"share": 1, "normal": 3}]}, r"w\[0\]: a share with"),
        ({"w": [{**ONE, "pareto": [1, 2]}]}, r"w\[0\]: a share with"),
        ({"w": [{"share": 1, "exponential": 0}]}, r"w\[0\]: 0 is no number above 0"),
        ({"w": [1], "remote_ms": -1}, "remote_ms: -1"),
    ],
)
def test_what_says_no_delays_is_refused_with_its_place(told: object, words: str) -> None:
    with pytest.raises(BadFit, match=words):
        fit_of(told)


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    with pytest.raises(BadFit, match="none of lnkd-ssd, lnkd-disk, ymmr, wan, and no file"):
        fit_called(str(tmp_path / "none"))
    (tmp_path / "bad").write_text("w: [")
    with pytest.raises(BadFit, match="is not YAML"):
        fit_called(str(tmp_path / "bad"))
