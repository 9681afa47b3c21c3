"""Upkeep goes on freeing space after an error that only full disks caused."""

import pytest

from dynamo.errors import Code, Failure
from dynamo.operations.overload import is_disk_full
from dynamo.ports import DISK_FULL


@pytest.mark.parametrize(("cause", "expected"), [(DISK_FULL, True), ("no answer in time", False)])
def test_a_missed_quorum_counts_only_if_every_refusal_was_a_full_disk(
    cause: str, expected: bool
) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, causes=(("n2", DISK_FULL), ("n3", cause)))
    assert is_disk_full(failure.error()) == expected
