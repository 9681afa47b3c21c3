"""What an owner does with a batch of hints."""

import pytest
from clusters.single_node import SingleNode, sent
from fakes.fixed_governor import FixedGovernor
from samples.records import item, record

from dynamo.messages.events import Disconnect, PeerUp
from dynamo.messages.hints import HINT_BATCH, HintBatch, HintBatchStored
from dynamo.messages.kv import ReplicaRefused
from dynamo.messages.snapshot import BEGIN_SNAPSHOT, BeginSnapshot
from dynamo.model.types import ItemKey, NodeId
from dynamo.pacing import Job
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.backup.snapshot import BEGINNING
from dynamo.repair.handoff.receiver import HintReceiver

N2 = NodeId("n2")
A, B, C = (item(256, name) for name in (b"a", b"b", b"c"))
OF_UNKNOWN_TABLE = ItemKey(A[:2] + b"\0\0\x7f\x7f" + A[6:])


@pytest.fixture
def world() -> SingleNode:
    world = SingleNode()
    world.feed(PeerUp(N2))
    return world


def deliver(
    world: SingleNode, *items: tuple[ItemKey, bytes], is_offer: bool = False
) -> HintBatchStored:
    early = world.feed_message(N2, HintBatch(HINT_BATCH, 20, items, is_offer))
    assert not sent(early, HintBatchStored), "nothing is durable yet"
    (response,) = sent(world.persist(), HintBatchStored)
    return response


def test_an_offer_confirms_only_identical_records(world: SingleNode) -> None:
    assert deliver(world, (A, record(1)), (B, record(1))).known == 0
    digests = [(A, record(2)[:DIGEST_BYTES]), *((key, record(1)[:DIGEST_BYTES]) for key in (B, C))]
    response = deliver(world, *digests, is_offer=True)
    assert (response.known, response.lacking, response.refused) == (1, (0, 2), ())
    assert [world.kernel.state.store.get(key) for key in (A, B, C)] == [record(1), record(1), None]


def test_a_refusal_names_its_item(world: SingleNode) -> None:
    response = deliver(world, (A, record(1)), (OF_UNKNOWN_TABLE, record(1)), (B, record(1)))
    assert response.refused == (1,)
    assert world.kernel.state.store.get(B) == record(1)


def test_a_corrupt_record_closes_the_link(world: SingleNode) -> None:
    batch = HintBatch(HINT_BATCH, 20, ((A, record(1) + b"x"),), False)
    assert [type(effect) for effect in world.feed_message(N2, batch)] == [Disconnect]
    assert world.kernel.state.store.get(A) is None


def test_hints_are_refused_while_a_snapshot_begins(world: SingleNode) -> None:
    world.feed_message(7, BeginSnapshot(BEGIN_SNAPSHOT, 1))
    effects = world.feed_message(N2, HintBatch(HINT_BATCH, 20, ((A, record(1)),), False))
    assert [response.cause for response in sent(effects, ReplicaRefused)] == [BEGINNING]


def test_an_owner_asks_for_a_pause_only_if_it_has_clients(world: SingleNode) -> None:
    response = deliver(world, (A, record(1)))
    assert (response.is_idle, response.pause_ms) == (True, 0)
    components = world.kernel.components.scheduler.components
    (receiver,) = [each for each in components if isinstance(each, HintReceiver)]
    receiver.job = Job(FixedGovernor(0.25), receiver.pace)
    receiver.job.governor.read_clock_ms = iter([0.0, 2.0]).__next__
    response = deliver(world, (B, record(1)))
    assert (response.is_idle, response.pause_ms) == (False, 20), "2 ms are a tenth of the time"
