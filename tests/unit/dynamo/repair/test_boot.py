"""The node's identity for each disk state at startup."""

import msgpack
import pytest

from dynamo.coordination.identity import Identity
from dynamo.model.types import NodeId, PartitionId
from dynamo.repair.recovery.boot import IDENTITY, ROLLED_BACK, Boot, DiskState, boot
from dynamo.repair.recovery.rebuild import MISSING, decode_partitions, encode_partitions

OWNED = tuple(PartitionId(number) for number in (0, 3, 7))
ALL = frozenset(OWNED)
BIRTH_MS, NOW_MS = 1_700_000_000_000, 1_700_000_100_000

FIRST = boot(DiskState(True, True, False, None, None, False), OWNED, True, BIRTH_MS)


def disk_after(
    before: Boot = FIRST,
    *,
    fresh: bool = False,
    clean: bool = False,
    damaged: bool = False,
    rolled_back: bool = False,
) -> DiskState:
    meta = before.meta()
    return DiskState(fresh, clean, damaged, meta[IDENTITY], meta[MISSING], rolled_back)


def test_bootstrap_needs_no_rebuild() -> None:
    assert len(FIRST.incarnation) == 9
    assert FIRST[1:4] == (1, 0, frozenset())


def test_empty_directory_rebuilds_everything() -> None:
    booted = boot(DiskState(True, True, False, None, None, False), OWNED, False, NOW_MS)
    assert booted.incarnation > FIRST.incarnation
    assert booted[1:4] == (1, 0, ALL)


@pytest.mark.parametrize("cause", ["damaged", "rolled_back"])
@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("bootstrap", [True, False])
def test_corrupt_or_rolled_back_disk_is_a_new_incarnation(
    cause: str, clean: bool, bootstrap: bool
) -> None:
    booted = boot(disk_after(clean=clean, **{cause: True}), OWNED, bootstrap, NOW_MS)
    assert booted.incarnation > FIRST.incarnation
    assert booted[1:4] == (2, 0, ALL)


def test_unclean_stop_raises_the_unclean_boot() -> None:
    assert boot(disk_after(), OWNED, False, NOW_MS)[:4] == (FIRST.incarnation, 2, 2, frozenset())


def test_clean_stop_keeps_the_unclean_boot() -> None:
    unclean = boot(disk_after(), OWNED, False, NOW_MS)
    clean = boot(disk_after(unclean, clean=True), OWNED, False, NOW_MS)
    assert clean[:4] == (FIRST.incarnation, 3, 2, frozenset())
    assert boot(disk_after(clean=True), OWNED, False, NOW_MS).unclean_boot == 0


def test_missing_identity_is_a_new_incarnation() -> None:
    """The first boot crashed before it was durable, so it sent nothing."""
    booted = boot(DiskState(False, False, False, None, None, False), OWNED, False, NOW_MS)
    assert booted[1:4] == (1, 0, ALL)


@pytest.mark.parametrize("clean", [True, False])
def test_unfinished_rebuild_resumes(clean: bool) -> None:
    new = boot(DiskState(True, True, False, None, None, False), OWNED, False, NOW_MS)
    partly = new._replace(missing=frozenset({PartitionId(3)}))
    assert boot(disk_after(partly, clean=clean), OWNED, False, NOW_MS).missing == {PartitionId(3)}


def test_boot_numbers_are_unique_and_increase() -> None:
    starts, booted = [FIRST], FIRST
    for number in range(3):
        booted = boot(disk_after(booted, clean=bool(number)), OWNED, False, NOW_MS - number)
        starts.append(booted)
    starts.append(boot(disk_after(booted, damaged=True), OWNED, False, NOW_MS))
    numbers = [each.number for each in starts]
    assert numbers == sorted(set(numbers))
    again = boot(disk_after(starts[-2], damaged=True), OWNED, False, NOW_MS + 1)
    assert again.number != starts[-1].number, "same boot count, different time"


def test_dots_are_not_reissued() -> None:
    one = boot(disk_after(), OWNED, False, NOW_MS)
    other = boot(disk_after(one), OWNED, False, NOW_MS)
    assert highest(one) < lowest(other)
    assert identity(other).forgotten_up_to(PartitionId(0)) >= highest(one)


def test_metadata_round_trips() -> None:
    booted = boot(disk_after(damaged=True), OWNED, False, NOW_MS)
    meta = booted.meta()
    assert msgpack.unpackb(meta[IDENTITY]) == [booted.incarnation, 2, 0]
    assert decode_partitions(meta[MISSING]) == ALL
    assert meta[ROLLED_BACK] == b"", "the flag is cleared"
    assert decode_partitions(encode_partitions(())) == frozenset()


def identity(booted: Boot) -> Identity:
    return Identity(NodeId("n1"), booted.incarnation, booted.boot_count, booted.unclean_boot, 8)


def lowest(booted: Boot) -> int:
    return identity(booted).next_dot(PartitionId(3)).counter


def highest(booted: Boot) -> int:
    """After a million writes."""
    return lowest(booted) + 1_000_000
