"""Every setting that takes a duration parses it in the same way."""

import pytest

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError
from dynamo.model.table_config import TableConfig
from dynamo.util.durations import duration_ms, parse_ms
from dynamo_client import ReadCache


@pytest.mark.parametrize(
    "text", ["90000000us", "90000ms", "90s", "90.s", "1.5m", "1.5min", ".025h"]
)
def test_units_agree(text: str) -> None:
    assert parse_ms(text) == duration_ms(text) == 90_000


@pytest.mark.parametrize(
    "text", ["", "5", "s", ".s", "1.1.1s", "-1s", "1e3s", "1w", "1 s", b"1s", 5]
)
def test_malformed_durations_are_rejected(text: object) -> None:
    assert parse_ms(text) is None


@pytest.mark.parametrize("text", ["0s", "999ms", "36501d", "9" * 400 + "s"])
def test_a_ttl_is_between_a_second_and_a_century(text: str) -> None:
    with pytest.raises(ValueError, match="length of time"):
        duration_ms(text)


@pytest.mark.parametrize("text", ["0ms", "9" * 400 + "s"])
def test_a_cache_age_is_positive_and_finite(text: str) -> None:
    with pytest.raises(InvalidRequest):
        ReadCache(text)


@pytest.mark.parametrize("ttl", ["5min", "1.5h", "2000ms", "05s", "1000000000s"])
def test_a_table_rejects_a_ttl_that_earlier_releases_cannot_parse(ttl: str) -> None:
    with pytest.raises(ConfigError, match="whole number"):
        TableConfig("cart", 1, ttl=ttl)
