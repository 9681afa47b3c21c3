"""No declared request for data gets past a node whose cluster is being restored."""

from clusters.membership_cluster import CLIENT, N1, N2, MembershipCluster
from samples.message_samples import SAMPLES

from dynamo.errors import Code
from dynamo.messages.events import Received
from dynamo.messages.kv import ReplicaRefused
from dynamo.messages.membership import CLIENT_EPOCH, ClientEpoch
from dynamo.messages.permissions import Scope
from dynamo.messages.registry import SPECS
from dynamo.messages.snapshot import BeginSnapshot

NOT_DATA = (Scope.PUBLIC, Scope.USER, Scope.COMMAND, Scope.CLUSTER, Scope.SECURITY)
DATA_REQUESTS = [
    message
    for message in SAMPLES
    if (permission := SPECS[message[0]].permission) is not None
    and (permission.scope not in NOT_DATA or type(message) is BeginSnapshot)
]


def test_every_request_for_data_is_refused() -> None:
    cluster = MembershipCluster()
    cluster.admin(N1, "begin restore", "token", "sha", 1)
    cluster.feed_message(N2, ClientEpoch(CLIENT_EPOCH, cluster.cores[N2].epoch))
    assert len(DATA_REQUESTS) > 15
    for message in DATA_REQUESTS:
        effects = cluster.handle(N2, Received(CLIENT, (tuple(message),)))
        assert len(effects) == ("id" in message._fields), message
        for _, response in effects:
            if type(response) is ReplicaRefused:
                assert "being restored" in response.cause
            else:
                assert (response.code, response.unknown) == (Code.NOT_SERVING, False), message
