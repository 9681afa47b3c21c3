"""Simulated connections behave like TCP."""

from dynamo.testing.cluster.network import ACCEPTOR, DIALER, Connection, Messages, Network
from dynamo.testing.cluster.world import World


class Listener:
    """An endpoint that records its events."""

    def __init__(self) -> None:
        self.messages: list[int] = []
        self.ended: list[str] = []

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        assert not self.ended, "nothing arrives after the end"
        self.messages += [number for (number,) in messages]

    def lost(self, connection: Connection, reason: str) -> None:
        self.ended.append(reason)


def connect_pair(seed: int = 1) -> tuple[World, Network, Connection, Listener, Listener]:
    world = World(seed)
    network = Network(world, base_ms=1.0)
    one, other = Listener(), Listener()
    return world, network, network.connect(("a", "b"), (one, other)), one, other


def test_messages_arrive_once_and_in_order() -> None:
    world, network, connection, _, other = connect_pair()
    network.route("a", "b").delay_ms = 20.0
    for number in range(100):
        connection.send(DIALER, ((number,),))
    world.run_until(1000.0)
    assert other.messages == list(range(100))


def test_break_loses_a_suffix_and_notifies_both_ends_once() -> None:
    world, network, connection, one, other = connect_pair()
    network.route("a", "b").delay_ms = 20.0
    for number in range(100):
        connection.send(DIALER, ((number,),))
        world.run_until(world.now + 1.0)
    connection.break_("reset", (1.0, 50.0))
    connection.send(DIALER, ((100,),))
    world.run_until(1000.0)
    assert other.messages == list(range(len(other.messages)))
    assert 0 < len(other.messages) < 100
    assert one.ended == other.ended == ["reset"]
    assert not network.connections


def test_close_delivers_earlier_messages() -> None:
    world, _, connection, one, other = connect_pair()
    connection.send(DIALER, ((1,),))
    connection.close(DIALER, "goodbye")
    connection.send(ACCEPTOR, ((2,),))
    world.run_until(1000.0)
    assert (other.messages, other.ended, one.messages, one.ended) == ([1], ["goodbye"], [], [])


def test_duplicates_and_reordering_happen_only_on_request() -> None:
    world, network, connection, _, other = connect_pair()
    route = network.route("a", "b")
    route.duplicate = route.reorder = 0.5
    for number in range(100):
        connection.send(DIALER, ((number,),))
        world.run_until(world.now + 0.5)
    world.run_until(1000.0)
    assert set(other.messages) == set(range(100))
    assert len(other.messages) > 100
    assert other.messages != sorted(other.messages)
    assert network.counts["duplicated"] == len(other.messages) - 100


def test_a_blocked_route_stops_both_ways() -> None:
    _, network, _, _, _ = connect_pair()
    network.route("a", "b").blocked += 1
    assert not network.reaches("a", "b")
    assert not network.reaches("b", "a")
    assert network.reaches("a", "c")


def test_silent_route_buffers_messages_in_order() -> None:
    world, network, connection, one, other = connect_pair()
    connection.send(DIALER, ((1,),))
    network.silence("a", "b")
    connection.send(DIALER, ((2,),))
    connection.send(ACCEPTOR, ((7,),))
    world.run_until(100.0)
    assert (one.messages, other.messages) == ([7], [])
    assert not network.reaches("a", "b")
    network.unsilence("a", "b")
    connection.send(DIALER, ((3,),))
    connection.close(DIALER, "goodbye")
    world.run_until(200.0)
    assert (other.messages, other.ended) == ([1, 2, 3], ["goodbye"])


def test_silent_route_delays_a_close() -> None:
    world, network, connection, _, other = connect_pair()
    connection.close(DIALER, "goodbye")
    network.silence("a", "b")
    world.run_until(100.0)
    assert not other.ended
    network.unsilence("a", "b")
    assert other.ended == ["goodbye"]


def test_timeout_drops_buffered_messages() -> None:
    world, network, connection, one, other = connect_pair()
    network.silence("a", "b")
    connection.send(DIALER, ((1,),))
    connection.time_out_if_silent(50.0)
    world.run_until(100.0)
    network.unsilence("a", "b")
    world.run_until(200.0)
    assert other.messages == []
    assert one.ended == other.ended == ["silent for too long"]


def test_short_silence_does_not_time_out() -> None:
    world, network, connection, one, other = connect_pair()
    network.silence("a", "b")
    connection.send(DIALER, ((1,),))
    connection.time_out_if_silent(50.0)
    world.run_until(40.0)
    network.unsilence("a", "b")
    world.run_until(100.0)
    assert (one.ended, other.messages, other.ended) == ([], [1], [])
