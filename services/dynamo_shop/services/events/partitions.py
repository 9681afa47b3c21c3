"""The partitions of a consumer group. `NAME/I/N` gets the I-th of N shares of the keys.

Invariant: the partitions of one N cover all keys, so the whole group has passed the lowest of their
positions. Partitions of another N start there, and changing N skips no event.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple
from zlib import crc32

from dynamo_protos.shop.events_pb2 import Event
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.settings import EVENT_PARTITIONS
from dynamo_shop.services.events.logic import check_name


class GroupPartition(NamedTuple):
    group: str
    number: int = 0
    total: int = 1

    def has(self, event: Event) -> bool:
        share = crc32(event.key.encode()) if event.key else event.offset
        return share % self.total == self.number


def parse_partition(text: str) -> GroupPartition:
    """Raises InvalidArgument."""
    group, slash, rest = text.partition("/")
    check_name("group", group)
    if not slash:
        return GroupPartition(group)
    if match := re.fullmatch("(0|[1-9][0-9]?)/([1-9][0-9]?)", rest):
        number, total = map(int, match.groups())
        if number < total and 2 <= total <= EVENT_PARTITIONS.high:
            return GroupPartition(group, number, total)
    form = f"NAME/I/N, with N from 2 to {EVENT_PARTITIONS.high:g} and I below N"
    raise InvalidArgument("group", f"group {text[:64]!r} is invalid: write a partition as {form}")


def merge_positions(positions: Mapping[GroupPartition, int]) -> dict[str, int]:
    """Return the position that each whole group has passed."""
    merged: dict[str, int] = {}
    for group, _, total in positions:
        passed = min(positions.get(GroupPartition(group, at, total), 0) for at in range(total))
        merged[group] = max(merged.get(group, 0), passed)
    return merged


def should_take_over(
    partition: GroupPartition, member: str, holders: Mapping[GroupPartition, str]
) -> bool:
    """Return whether `member` evens out the load by taking a partition that another holds.

    Only a holder's last partition moves, so that simultaneous decisions cannot move them all.
    """
    peers = {
        each: holder
        for each, holder in holders.items()
        if (each.group, each.total) == (partition.group, partition.total)
    }
    theirs = [each for each, holder in peers.items() if holder == peers.get(partition)]
    return len(theirs) > [*peers.values()].count(member) + 1 and partition == max(theirs)
