"""Run each compatibility test once per recorded release."""

from pathlib import Path

import pytest

pytest.register_assert_rewrite("store_sample", "describe_output")

RELEASES = sorted(Path(__file__).with_name("releases").iterdir())


@pytest.fixture(scope="module", params=RELEASES, ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    return request.param
