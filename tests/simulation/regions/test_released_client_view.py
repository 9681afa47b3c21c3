"""What nodes tell a client without regions, and which of its requests they refuse."""

import pytest
from simulated_regions import ALARM, CARDS, CART, STOCK, RegionSimulation

from dynamo.errors import Code
from dynamo.kernel.released_clients import ReleasedClients
from dynamo.messages.batch import REPLICA_GETS
from dynamo.messages.kv import CLUSTER_REQUEST, REPLICA_GET, ReplicaRefused
from dynamo.messages.snapshot import BEGIN_SNAPSHOT
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST
from dynamo.protocol import PROTOCOL_10
from dynamo.ring.ring import FORMAT_VERSION
from dynamo.strong.acceptor import NO_BALLOT
from dynamo_client import Database
from dynamo_client._cluster.view import parse_view

pytestmark = pytest.mark.slow


def test_direct_reads_pass_only_if_their_quorum_is_within_the_region() -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        cluster = simulation.cluster

        def answer(node: str, *message):
            clients = ReleasedClients(cluster.machines[node].process.core, 0)
            accepted, responses = clients.filter(7, PROTOCOL_10, [message])
            assert len(accepted) + len(responses) == 1
            return responses[0].message if responses else None

        response = answer("us2", CLUSTER_REQUEST, 1)
        view = parse_view(response)
        assert response.ring[0] == FORMAT_VERSION
        assert set(view.rings.members) == set(view.addresses) == {"us1", "us2", "us3"}
        assert not any(table.regions or table.is_settling for table in view.tables.values())
        assert [(view.table(name).n, view.table(name).r) for name in ("cart", "alarm")] == [
            (3, 2),
            (5, 3),
        ]

        cart, cards, alarm, stock = (cluster.item(t.id, b"k") for t in (CART, CARDS, ALARM, STOCK))
        assert answer("us2", REPLICA_GET, 1, cart, None) is None
        assert answer("eu2", REPLICA_GETS, 1, 0, (cart, cards)) is None
        for node, message in (
            ("us2", (REPLICA_GET, 1, cards, None)),
            ("eu2", (REPLICA_GET, 1, alarm, None)),
            ("eu2", (REPLICA_GETS, 1, 0, (cart, alarm))),
            ("eu2", (ACCEPTOR_STATE_REQUEST, 1, stock, 1, tuple(NO_BALLOT))),
        ):
            assert isinstance(answer(node, *message), ReplicaRefused)
        assert answer("eu1", BEGIN_SNAPSHOT, 1).code == Code.PERMISSION_DENIED
        assert answer("eu1", REPLICA_GET, "malformed") is None

    RegionSimulation().run(scenario)
