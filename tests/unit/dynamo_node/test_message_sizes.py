"""Large responses report their size, or a link would queue 256 before checking its budget."""

from typing import Any

import pytest

from dynamo.messages.batch import BATCH_RESPONSE, REPLICA_RECORDS, BatchResponse, ReplicaRecords
from dynamo.messages.kv import (
    GET_RESPONSE,
    REPLICA_MERGED,
    REPLICA_PAGE,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    GetResponse,
    ReplicaMerged,
    ReplicaPage,
    ReplicaRecord,
    ReplicaRefused,
)
from dynamo.messages.query import QUERY_RESPONSE, REPLICA_RANGE, QueryResponse, ReplicaRange
from dynamo.messages.snapshot import SNAPSHOT_PAGE, SnapshotPage
from dynamo.messages.stream import CHANGES_RESPONSE, WATCH_RESPONSE, ChangesResponse, WatchResponse
from dynamo.messages.strong import (
    ACCEPTOR_STATE_RESPONSE,
    STRONG_RESPONSE,
    AcceptBatch,
    AcceptorStateResponse,
    AcceptRequest,
    PrepareBatch,
    PromiseBatch,
    StrongResponse,
)
from dynamo.messages.versions import (
    REPLICA_VERSIONS_RESPONSE,
    VERSIONS_RESPONSE,
    ReplicaVersionsResponse,
    VersionsResponse,
)
from dynamo.model.keys import item_key
from dynamo.model.types import PartitionId, Stamp, TableId
from dynamo_node.runtime.node import estimate_size

LARGE = bytes(1 << 20)
KEY = item_key(PartitionId(1), TableId(1), b"key", b"")
BALLOT = (1, 1, "n1")
RECORDS = ((KEY, LARGE), (KEY, LARGE))


@pytest.mark.parametrize(
    ("answer", "parts"),
    [
        (GetResponse(GET_RESPONSE, 1, (LARGE, LARGE), b"", Stamp(0)), 2),
        (
            QueryResponse(
                QUERY_RESPONSE, 1, ((KEY, (LARGE, LARGE), b""), (KEY, (LARGE,), b"")), KEY, 0
            ),
            3,
        ),
        (ReplicaRecord(REPLICA_RECORD, 1, LARGE), 1),
        (ReplicaMerged(REPLICA_MERGED, 1, LARGE), 1),
        (ReplicaPage(REPLICA_PAGE, 1, RECORDS, True, True), 2),
        (ReplicaRange(REPLICA_RANGE, 1, RECORDS, False), 2),
        (SnapshotPage(SNAPSHOT_PAGE, 1, RECORDS, True, 0), 2),
        (ChangesResponse(CHANGES_RESPONSE, 1, (LARGE, LARGE), "n1/a", 7, 0, True), 2),
        (WatchResponse(WATCH_RESPONSE, 1, (LARGE, LARGE), b"", 0), 2),
        (
            BatchResponse(
                BATCH_RESPONSE, 1, (GetResponse(GET_RESPONSE, 1, (LARGE,), b"", Stamp(0)),) * 2
            ),
            2,
        ),
        (ReplicaRecords(REPLICA_RECORDS, 1, (LARGE, None, LARGE), ()), 2),
        (StrongResponse(STRONG_RESPONSE, 1, 1, 1, LARGE, True), 1),
        (AcceptorStateResponse(ACCEPTOR_STATE_RESPONSE, 1, (1, 1, "n1"), LARGE), 1),
        (
            ReplicaVersionsResponse(
                REPLICA_VERSIONS_RESPONSE,
                1,
                BALLOT,
                BALLOT,
                ((BALLOT, 3, LARGE, (LARGE,), BALLOT),),
                True,
                False,
            ),
            2,
        ),
        (VersionsResponse(VERSIONS_RESPONSE, 1, ((1, LARGE), (2, None)), BALLOT, False), 1),
        (AcceptRequest(0, 1, b"key", BALLOT, LARGE, 2), 1),
        (PrepareBatch(0, ((0, 1, LARGE, BALLOT),) * 2), 2),
        (PromiseBatch(0, ((0, 1, BALLOT, LARGE, True),) * 2), 2),
        (AcceptBatch(0, ((0, 1, b"key", BALLOT, LARGE, 2),) * 2), 2),
        (ReplicaRefused(REPLICA_REFUSED, 1, "no"), 0),
    ],
    ids=lambda value: type(value).__name__,
)
def test_size_estimate_matches_the_payload(answer: Any, parts: int) -> None:
    assert 0 <= estimate_size(answer) - parts * len(LARGE) < 100
