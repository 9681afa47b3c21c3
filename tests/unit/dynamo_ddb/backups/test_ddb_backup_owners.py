"""Which cluster may delete an on-demand backup."""

import pytest

from dynamo.repair.recovery.rollback_detection import start_number
from dynamo_client.backups.repository.clusters import Identity, Store
from dynamo_client.backups.single_table.ownership import Owner, may_delete

DAY_MS = 86_400_000
FIRST, SECOND = start_number(1, 0), start_number(2, 20 * DAY_MS)
RUNNING = Identity("id", frozenset(), "prod", stores={"n1": Store("here", (FIRST, SECOND))})


def taken(
    day: int, fingerprint: str = "id", name: str = "prod", **stores: tuple[str, int]
) -> Owner:
    return Owner(fingerprint, name, stores, day * DAY_MS)


OLD, OWN = taken(10, n1=("here", FIRST)), taken(21, n1=("here", SECOND))
OTHER = "there", FIRST
HISTORIES = {
    "restarted": ([OLD], 21, True),
    "nodes replaced": ([taken(5, n0=OTHER), taken(10, n0=OTHER, n1=("here", FIRST))], 21, True),
    "restored or moved, without a backup": ([taken(10, n1=OTHER)], 30, False),
    "restored or moved lately": ([taken(19, n1=OTHER), OWN], 25, False),
    "restored or moved a week ago": ([taken(19, n1=OTHER), OWN], 26, True),
    "the original goes on": ([taken(10, n1=OTHER), OWN, taken(22, n1=OTHER)], 90, False),
    "another id": ([taken(10, "other", n1=OTHER), OWN], 90, False),
    "another name": ([taken(10, name="other", n1=OTHER), OWN], 90, False),
    "an image of a running original": ([OLD, OWN, taken(22, n1=("here", FIRST))], 90, False),
    "an image of a restarted original": ([OLD, OWN, taken(22, n1=("here", SECOND + 1))], 90, False),
}
"""The backups, today, and whether the first may be deleted."""


@pytest.mark.parametrize(("backups", "day", "expected"), HISTORIES.values(), ids=HISTORIES)
def test_only_own_and_inherited_backups_may_be_deleted(
    backups: list[Owner], day: int, expected: bool
) -> None:
    owners = {str(number): each for number, each in enumerate(backups)}
    assert may_delete(RUNNING, "0", owners, day * DAY_MS) == expected
    for id, each in owners.items():
        assert each != OWN or may_delete(RUNNING, id, owners, day * DAY_MS)
