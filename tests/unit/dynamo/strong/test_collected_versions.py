"""Reading the versions of a collected item must not write it again, which would be a new change."""

from typing import Any

import pytest
from clusters.membership_cluster import N1, N2
from clusters.recording_cluster import KEY, RecordingCluster
from clusters.strong_registers import LEDGER

from dynamo.messages.stream import WATCH, Watch
from dynamo.messages.strong import BallotFields
from dynamo.messages.versions import STRONG_VERSIONS, StrongVersions
from dynamo.operations.watch_position import UNKNOWN

VERSIONS = ((1, b"old"), (2, None))


class DeletedItemCluster(RecordingCluster):
    """An item that was written and deleted after `cursor`."""

    def __init__(self) -> None:
        super().__init__()
        self.cursor = self.watch(b"").cursor
        for _, payload in VERSIONS:
            self.write(KEY, payload)

    def await_response(self, message: Watch | StrongVersions) -> Any:
        if self.ask(N1, message) is None:
            self.pass_ms(250)
        return self.answers[message.id]

    def watch(self, cursor: bytes) -> Any:
        return self.await_response(Watch(WATCH, self.next_id(), 200, LEDGER, cursor))

    def read_versions(self, known: BallotFields = UNKNOWN, mark: BallotFields = UNKNOWN) -> Any:
        request = LEDGER, KEY, b"", self.cursor, known, mark
        return self.await_response(StrongVersions(STRONG_VERSIONS, self.next_id(), 0, 0, *request))


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("polls_before_removal", [False, True])
@pytest.mark.parametrize("has_position", [False, True])
def test_a_consumer_slower_than_collection_catches_up(
    polls_before_removal: bool, has_position: bool
) -> None:
    cluster = DeletedItemCluster()
    known = cluster.read_versions().upto if has_position else UNKNOWN
    cluster.pass_ms(600)  # the tombstone is marked for collection
    early = cluster.watch(cluster.cursor)
    cluster.collect()
    late = cluster.watch(cluster.cursor)
    (mark,) = (early if polls_before_removal else late).marks
    assert (mark > known) == polls_before_removal
    assert cluster.read_versions(known, mark).versions == (() if has_position else VERSIONS)
    assert cluster.count_registers() == 0
    assert cluster.watch(late.cursor).keys == ()


@pytest.mark.compiled
@pytest.mark.slow
def test_a_tombstone_that_precedes_the_cursor_is_not_recreated() -> None:
    cluster = DeletedItemCluster()
    cluster.collect()
    cluster.cursor = cluster.watch(cluster.cursor).cursor
    assert cluster.read_versions().versions == ()
    assert cluster.count_registers() == 0


@pytest.mark.compiled
@pytest.mark.slow
def test_a_collected_tombstone_does_not_hide_a_write_that_its_owner_missed() -> None:
    cluster = DeletedItemCluster()
    cluster.collect()
    cluster.behind = N1
    assert cluster.ask(N2, cluster.build_put(KEY, b"new")).version == 3
    assert cluster.count_registers() == 2
    assert cluster.read_versions().versions == (*VERSIONS, (3, b"new"))
