"""What a node owes to those of 0.6.0, which delete documents without a host.

See design/records.md#expiry-of-documents.
"""

import msgspec
import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.coordination.writes.lease import LEASE_MS, META_NAME
from dynamo.membership import upgrade
from dynamo.messages.batch import (
    COPY_GETS,
    DOCUMENTS_EXPIRED,
    OUTAGE_REPORT,
    CopyGets,
    DocumentsExpired,
    OutageReport,
)
from dynamo.protocol import PROTOCOL_14


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> MembershipCluster:
    monkeypatch.setattr(upgrade, "PROTOCOL_MAX", PROTOCOL_14)
    return MembershipCluster()


def test_an_absence_is_never_confirmed(cluster: MembershipCluster) -> None:
    _, key = cluster.place(b"key")
    cluster.stop(N3)
    cluster.pass_ms(2 * LEASE_MS, LEASE_MS / 4)
    since_ms, epoch = cluster.now(N1).wall_ms, cluster.cores[N1].topology.epoch
    for message in (
        OutageReport(OUTAGE_REPORT, (N3,), since_ms),
        DocumentsExpired(DOCUMENTS_EXPIRED, (N3,), ((key, b"record", b""),)),
        CopyGets(COPY_GETS, 1, 0, (key,), epoch, (N3,), since_ms),
        CopyGets(COPY_GETS, 2, 0, (key,), epoch, (), 0),
    ):
        cluster.feed_message(N1, message, N2)
    assert [(each.message.id, each.message.refused) for each in cluster.wires] == [
        (1, (0,)),
        (2, ()),
    ]


def test_a_rollback_finds_the_last_contact_and_no_agreement(cluster: MembershipCluster) -> None:
    def load() -> list[object]:
        return msgspec.msgpack.decode(cluster.stores[N1].get_meta(META_NAME))

    cluster.partition_network(N1)
    cluster.stop(N1)
    cluster.stores[N1].put_meta(META_NAME, msgspec.msgpack.encode([1234, "host"]))
    cluster.start(N1)
    cluster.pass_ms(100)
    assert load() == [1234, ""]
    cluster.partition_network()
    cluster.exchange_clocks()
    contact_ms = cluster.now(N1).wall_ms
    cluster.partition_network(N1)
    cluster.pass_ms(2 * LEASE_MS, LEASE_MS / 4)
    assert load() == [contact_ms, ""]
