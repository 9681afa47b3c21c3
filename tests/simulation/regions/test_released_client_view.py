"""What nodes tell a client without regions, and which of its requests they refuse."""

import asyncio

import pytest
from simulator.simulated_regions import ALARM, CARDS, CART, STOCK, RegionSimulation

from dynamo.errors import Code
from dynamo.kernel.released_clients import ReleasedClients
from dynamo.messages.batch import BATCH_GET, REPLICA_GETS
from dynamo.messages.kv import CLUSTER_REQUEST, GET, REPLICA_GET, Failed, ReplicaRefused
from dynamo.messages.registry import parse
from dynamo.messages.snapshot import BEGIN_SNAPSHOT
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST
from dynamo.model.keys import partition_of_key
from dynamo.protocol import PROTOCOL_10
from dynamo.ring.ring import FORMAT_VERSION
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.testing.workloads.calls import Calls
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
        owners = cluster.topology.ring.preference_list(
            partition_of_key(cart), cluster.table(CART.id).placement
        )
        eu, us = ([node for node in owners if node.startswith(at)] for at in ("eu", "us"))
        assert answer(us[1], REPLICA_GET, 1, cart, None) is None
        assert answer(eu[1], REPLICA_GETS, 1, 0, (cart, cards)) is None
        assert all(answer(node, REPLICA_GET, 1, cards, None) is None for node in eu)
        for node, message in (
            (us[2], (REPLICA_GET, 1, cart, None)),
            (eu[2], (REPLICA_GETS, 1, 0, (cards, cart))),
            ("us2", (REPLICA_GET, 1, cards, None)),
            ("eu2", (REPLICA_GET, 1, alarm, None)),
            ("eu2", (REPLICA_GETS, 1, 0, (cart, alarm))),
            ("eu2", (ACCEPTOR_STATE_REQUEST, 1, stock, 1, tuple(NO_BALLOT))),
        ):
            assert isinstance(answer(node, *message), ReplicaRefused)
        assert answer("eu1", BEGIN_SNAPSHOT, 1).code == Code.PERMISSION_DENIED
        assert answer("eu1", REPLICA_GET, "malformed") is None

    RegionSimulation().run(scenario)


def test_a_read_of_all_owners_sees_another_region_s_delete_or_fails() -> None:
    """That is the read whose result a released session accepts in place of its own delete."""

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        cluster, cart = simulation.cluster, eu.table("cart")
        cluster.network.regions["raw"] = "us"
        calls = Calls(cluster, "raw")

        async def read(kind: int, *body):
            clients = ReleasedClients(cluster.machines["us1"].process.core, 0)
            raw = (kind, calls.next_id(), 500, 0, CART.id, *body, False, False)
            (request,), _ = clients.filter(7, PROTOCOL_10, [raw])
            calls.call("us1", parse(request), (response := asyncio.Future()).set_result, 2000.0)
            return await response

        context = await cart.put("k", "tea")
        await simulation.passing(500)
        await cart.delete("k", context)
        assert not (await read(GET, b"k", b"", 3)).payloads
        context = await cart.put("l", "tea")
        await simulation.passing(500)
        simulation.regions.isolate("eu")
        await cart.delete("l", context)
        assert (await read(GET, b"l", b"", 0)).payloads
        assert isinstance(await read(GET, b"l", b"", 3), Failed)
        assert "tea" in repr(await read(BATCH_GET, ((b"l", b""),), 2))
        assert "tea" not in repr(await read(BATCH_GET, ((b"l", b""),), 3))

    RegionSimulation().run(scenario)
