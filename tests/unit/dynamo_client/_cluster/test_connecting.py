"""Cluster discovery and connection errors."""

import asyncio
import socket

import pytest
from fakes.cluster import FakeCluster, fake_cluster, reply, silent

from dynamo.errors import WrongCluster
from dynamo.messages.kv import CLUSTER_REQUEST, CLUSTER_RESPONSE, PUT, REPLICA_GET
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo_client import InvalidRequest, NoNodeAnswered, ProtocolViolation, connect
from dynamo_client._cluster.seeds import Seed, parse_seeds


@pytest.mark.slow
async def test_one_answering_seed_is_enough() -> None:
    async with fake_cluster() as cluster:
        seeds = (f"127.0.0.1:{reserve_port()}", f"127.0.0.1:{cluster['n2'].port}")
        async with connect(*seeds) as db:
            await db.table("cart").put("alice", 1)
            assert {member.node for member in db.ring().members} == set(cluster.nodes)


async def test_error_lists_each_unreachable_seed() -> None:
    one, other = reserve_port(), reserve_port()
    with pytest.raises(NoNodeAnswered) as error:
        async with connect(f"127.0.0.1:{one},127.0.0.1:{other}"):
            pass
    assert f"127.0.0.1:{one}: connection refused" in str(error.value)
    assert f"127.0.0.1:{other}: connection refused" in str(error.value)


async def test_unresolvable_name_is_reported() -> None:
    with pytest.raises(NoNodeAnswered, match="name is not known"):
        async with connect("no-such-host.invalid"):
            pass


async def test_silent_node_times_out() -> None:
    async with fake_cluster(1) as cluster:
        cluster["n1"].rule(CLUSTER_REQUEST, silent)
        with pytest.raises(NoNodeAnswered, match="in time"):
            async with connect(cluster.seeds, connect_timeout_ms=50):
                pass


async def test_silent_listener_differs_from_a_closed_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(NoNodeAnswered, match="no handshake within 50 ms"):
            async with connect(f"127.0.0.1:{port}", connect_timeout_ms=50):
                pass


async def test_other_service_is_reported() -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(NoNodeAnswered, match="speaks HTTP, not dynamo frames"):
            async with connect(f"127.0.0.1:{port}"):
                pass


async def test_handshake_rejection_includes_the_reason() -> None:
    lost: list[str | None] = []
    callbacks = Callbacks(
        lambda theirs: Hello("node", "n1", b"c", durability="fsync"),
        lambda link, hello: link.close("n1 is stopping"),
        lambda link, messages: None,
        lambda link, reason: lost.append(reason),
    )
    async with LinkSet(callbacks) as links:
        port = await links.listen()
        with pytest.raises(NoNodeAnswered, match="n1 is stopping"):
            async with connect(f"127.0.0.1:{port}"):
                pass


async def test_another_cluster_is_refused() -> None:
    async with fake_cluster() as cluster:
        fingerprint = cluster.config.fingerprint()
        async with connect(cluster.seeds, cluster=fingerprint.hex()) as db:
            await db.table("cart").put("alice", 1)
        with pytest.raises(WrongCluster):
            async with connect(cluster.seeds, cluster=b"\x01" * 16):
                pass


async def test_invalid_cluster_view_is_reported() -> None:
    async with fake_cluster(1) as cluster:
        cluster["n1"].rule(CLUSTER_REQUEST, reply(CLUSTER_RESPONSE, (1, 2), (), (), {}, 0, ()))
        with pytest.raises((NoNodeAnswered, ProtocolViolation), match="invalid cluster view"):
            async with connect(cluster.seeds):
                pass


async def test_requests_for_unreachable_owners_are_forwarded() -> None:
    async with fake_cluster(5) as cluster:
        async with connect(cluster.seeds) as db:
            cart = db.table("cart")
            await asyncio.gather(*(cart.put(f"k{number}", number) for number in range(40)))
            found = [await cart.get(f"k{number}") for number in range(40)]
            assert [item.value for item in found] == list(range(40))
        assert all(node.requests(PUT) and node.requests(REPLICA_GET) for node in _nodes(cluster))


@pytest.mark.slow
async def test_large_ring_connects_on_demand() -> None:
    async with fake_cluster(17) as cluster, connect(f"127.0.0.1:{cluster['n1'].port}") as db:
        await db.table("cart").put("alice", 1)
        assert (await db.table("cart").get("alice")).value == 1
        linked = [peer for peer in db._router.links.peers.values() if peer.link]  # type: ignore[union-attr]
        assert len(linked) <= 4


@pytest.mark.parametrize(
    ("text", "seeds"),
    [
        ("127.0.0.1:7400", [("127.0.0.1", 7400)]),
        ("example", [("example", 7400)]),
        ("a:1, b:2,,a:1", [("a", 1), ("b", 2)]),
        ("[::1]:9", [("::1", 9)]),
        ("[::1]", [("::1", 7400)]),
    ],
)
def test_seed_formats(text: str, seeds: list[tuple[str, int]]) -> None:
    assert parse_seeds(text) == tuple(Seed(*seed) for seed in seeds)
    assert parse_seeds(*map(str, parse_seeds(text))) == parse_seeds(text)


@pytest.mark.parametrize("text", ["", ",", ":7400", "a:b", "a:0", "a:65536", "::1", "a:²", "7400"])
def test_invalid_seeds_are_rejected(text: str) -> None:
    with pytest.raises(InvalidRequest, match="seed"):
        parse_seeds(text)


def test_invalid_options_are_rejected() -> None:
    with pytest.raises(InvalidRequest, match="reads"):
        connect("a:1", reads="both")  # type: ignore[arg-type]
    with pytest.raises(InvalidRequest, match="fingerprint"):
        connect("a:1", cluster="xyz")


def _nodes(cluster: FakeCluster) -> list[object]:
    return list(cluster.nodes.values())


async def test_a_closing_client_dials_no_more() -> None:
    """Work that is still in progress, such as a retry, can look up a node at any moment."""
    async with fake_cluster() as cluster:
        db = await connect(cluster.seeds).__aenter__()
        router = db._require_router()
        closing = asyncio.create_task(db.__aexit__(None, None, None))
        while not closing.done():
            await asyncio.sleep(0)
            router.peer("n1")
        await closing
        assert not [task for task in asyncio.all_tasks() if task.get_name() == "link to n1"]
        assert not router.links.has_link()


async def test_regions_are_refused_by_a_cluster_without_any() -> None:
    async with fake_cluster() as cluster:
        with pytest.raises(InvalidRequest, match="has no regions"):
            await connect(cluster.seeds, regions=["eu"]).__aenter__()
