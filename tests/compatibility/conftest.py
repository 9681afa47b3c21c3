"""Run each compatibility test once per recorded release."""

from pathlib import Path

import pytest
from timing.generous_timeouts import raise_default_timeouts

pytest.register_assert_rewrite(
    "application_sample",
    "describe_output",
    "dynamodb_sample",
    "outage_sample",
    "regional_sample",
    "rest_sample",
    "store_sample",
    "transaction_sample",
)

RELEASES = sorted(Path(__file__).with_name("releases").iterdir())


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """A test marked `recorded("FILE")` runs only for the releases that have that file."""
    if "release" in metafunc.fixturenames:
        files = [mark.args[0] for mark in metafunc.definition.iter_markers("recorded")]
        releases = [each for each in RELEASES if all((each / file).exists() for file in files)]
        assert releases, f"no release has {files}"
        names = [each.name for each in releases]
        is_costly = metafunc.definition.get_closest_marker("integration")
        marks = [pytest.mark.rotating(by="release")] if is_costly else []
        cases = [pytest.param(each, marks=marks) for each in releases]
        metafunc.parametrize("release", cases, indirect=True, ids=names, scope="module")


@pytest.fixture(scope="module")
def release(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture
def generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    raise_default_timeouts(monkeypatch)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "recorded(file): only for the releases with this file")
