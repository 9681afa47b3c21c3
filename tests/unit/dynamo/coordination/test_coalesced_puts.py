"""Separate puts in one frame are replicated as a group, but admitted and answered one by one."""

from itertools import islice
from typing import Any

import pytest
from clusters.single_node import CART, SingleNode, sent, with_limits

from dynamo.errors import Code
from dynamo.messages.batch import REPLICA_PUTS_STORED, ReplicaPuts, ReplicaPutsStored
from dynamo.messages.events import Disconnect, PeerDown
from dynamo.messages.kv import (
    REPLICA_STORED,
    Failed,
    HintPut,
    Put,
    PutResponse,
    ReplicaPut,
    ReplicaStored,
)
from dynamo.model.types import NodeId

CLIENT = 7
N2, N3 = NodeId("n2"), NodeId("n3")


def build_puts(world: SingleNode, count: int, **options: Any) -> list[Put]:
    world.link_all()
    keys = islice(world.some_keys(), count)
    return [world.put(key, deadline_ms=1000, **options) for key in keys]


def stored(group: ReplicaPuts, merged: Any = (), refused: Any = ()) -> ReplicaPutsStored:
    return ReplicaPutsStored(REPLICA_PUTS_STORED, group.id, True, merged, refused)


def ids(messages: list[Any]) -> list[int]:
    return [message.id for message in messages]


def test_each_put_is_acknowledged_under_its_own_id_at_w_copies() -> None:
    world = SingleNode()
    puts = build_puts(world, 4)
    effects = world.feed_message(CLIENT, *puts)
    (group,) = sent(effects, ReplicaPuts, N2)
    assert not sent(effects + world.persist(), PutResponse)
    assert ids(sent(world.feed_message(N2, stored(group)), PutResponse, CLIENT)) == ids(puts)
    assert world.kernel.in_flight() == 0


def test_a_refused_put_does_not_delay_the_others() -> None:
    world = SingleNode()
    puts = build_puts(world, 3)
    (group,) = sent(world.feed_message(CLIENT, *puts), ReplicaPuts, N2)
    world.persist()
    effects = world.feed_message(N2, stored(group, refused=(1,)))
    assert ids(sent(effects, PutResponse, CLIENT)) == ids([puts[0], puts[2]])
    (single,) = sent(effects, ReplicaPut, N3)
    world.persist()
    effects = world.feed_message(N3, ReplicaStored(REPLICA_STORED, (single.id,), True))
    assert ids(sent(effects, PutResponse, CLIENT)) == [puts[1].id]


@pytest.mark.parametrize(
    "change", [{"w": 3}, {"strict": True}, {"retried": True}, {"deadline_ms": 50}, {"key": b""}]
)
def test_a_put_that_differs_is_left_out(change: dict[str, Any]) -> None:
    world = SingleNode()
    *alike, other = build_puts(world, 4)
    effects = world.feed_message(CLIENT, *alike, other._replace(**change))
    (group,) = sent(effects, ReplicaPuts, N2)
    assert len(group.items) == 3
    assert len(sent(effects, ReplicaPut, N2) + sent(effects, Failed, CLIENT)) == 1


def test_the_clients_limit_applies() -> None:
    world = SingleNode(config=with_limits(SingleNode().config, operations_per_client_max=3))
    puts = build_puts(world, 5)
    failures = sent(world.feed_message(CLIENT, *puts), Failed, CLIENT)
    assert [(each.id, each.code, each.unknown) for each in failures] == [
        (put.id, Code.OVERLOADED, False) for put in puts[3:]
    ]


def test_losing_the_quorum_gives_unknown_outcomes() -> None:
    world = SingleNode()
    puts = build_puts(world, 3)
    world.feed_message(CLIENT, *puts)
    world.feed(PeerDown(N2, "killed"))
    failures = sent(world.feed(PeerDown(N3, "killed")), Failed, CLIENT)
    assert [(each.id, each.unknown) for each in failures] == [(put.id, True) for put in puts]


def test_a_merged_lww_put_fetches_the_replicas_record() -> None:
    world = SingleNode()
    session = world.config.table("session")
    assert session is not None
    puts = build_puts(world, 3, table=session.id)
    (group,) = sent(world.feed_message(CLIENT, *puts), ReplicaPuts, N2)
    world.persist()
    effects = world.feed_message(N2, stored(group, merged=(0,)))
    assert ids(sent(effects, PutResponse, CLIENT)) == ids(puts[1:])
    assert [single.key for single in sent(effects, ReplicaPut, N2)] == [group.items[0][0]]


def test_a_silent_owner_gets_a_fallback_as_early_as_for_a_single_put() -> None:
    world = SingleNode(nodes=4)
    effects = world.feed_message(CLIENT, *build_puts(world, 12, table=CART, w=3))
    grouped = {key for group in sent(effects, ReplicaPuts) for key, _, _ in group.items}
    assert grouped
    for _ in range(3):
        effects += world.pass_ms(110) + world.persist()
    assert grouped <= {hint.key for hint in sent(effects, HintPut)}


def test_puts_before_a_malformed_message_are_started() -> None:
    world = SingleNode()
    effects = world.feed_message(CLIENT, *build_puts(world, 3), (999,))
    assert sent(effects, ReplicaPuts, N2)
    assert isinstance(effects[-1], Disconnect)
