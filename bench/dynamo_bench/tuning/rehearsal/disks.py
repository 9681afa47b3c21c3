"""Finds the acknowledged writes that the loss of the killed nodes' disks would take."""

import asyncio
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from dynamo_bench.harness.stores import StoredKey, read_contents
from dynamo_bench.tuning.rehearsal.local_copy import LocalCopy
from dynamo_bench.tuning.rehearsal.results import Observation
from dynamo_bench.tuning.rehearsal.subject import Subject


class Census(NamedTuple):
    kept: set[StoredKey]
    """The keys that another disk has, as a record or as a hint."""
    copies: Counter[StoredKey]
    """The records on the killed nodes' disks."""
    hinted: set[StoredKey]
    """The keys that one of those disks has only as a hint."""

    def count_losses(self, subject: Subject, last: Sequence[bytes], found: Observation) -> None:
        """Add the table's lost writes to `found`. `last` has the keys of its last writes."""
        table = subject.table
        found.lost_older = sum((table.name, key) not in self.kept for key in subject.quiet)
        for stored in {(table.name, key) for key in subject.list_acknowledged(last)} - self.kept:
            if stored in self.hinted and self.copies[stored] < table.w:
                found.lost_hinted += 1
            else:
                found.lost_newest += 1


async def take_census(
    copy: LocalCopy, killed: Collection[str], tables: Mapping[int, str]
) -> Census:
    """Read each node's store by itself. `tables` has the names by id. Raises CannotMeasure."""
    census = Census(set(), Counter(), set())
    for name, node in copy.nodes.items():
        directory = await node.take_image("image") if node.is_up else node.directory
        contents = await asyncio.to_thread(read_contents, directory, tables)
        if name in killed:
            census.copies.update(contents.values)
            census.hinted.update(contents.rows - contents.values)
        else:
            census.kept.update(contents.rows)
    return census
