"""Staleness measurement against fake nodes."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import numpy as np
import pytest
from samples.records import record

from dynamo.messages.batch import REPLICA_GETS, REPLICA_RECORDS
from dynamo.messages.kv import GET, GET_RESPONSE, PUT, PUT_RESPONSE
from dynamo.model.keys import parse_item_key
from dynamo.model.types import NodeId, TableId
from dynamo.ring import Ring
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.toolkit.staleness.fits import Samples
from dynamo.toolkit.staleness.store import ClusterModel, Sampler
from dynamo.toolkit.staleness.wars import Trials
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.tuning.pbs.faults import Fault, FaultKind
from dynamo_bench.tuning.pbs.observer import Observations, ProbeSchedule, StalenessObserver
from dynamo_bench.tuning.pbs.verify import VerifyPlan, attribute_delay, build_curves

NAMES = ("n1", "n2", "n3")
QUORUMS = {1: (1, 2), 2: (1,)}
SCHEDULE = ProbeSchedule(300, 0.2, ages_ms=(0, 20, 40), quorums=QUORUMS, quorums_one_in=1)


class IsolatedNode:
    """A fake node that never replicates."""

    def __init__(self, name: str) -> None:
        self._hello = Hello("node", name, b"c", durability="memory")
        self._values: dict[bytes, bytes] = {}
        self.refuses = False
        self.links = LinkSet(
            Callbacks(
                lambda _: self._hello, lambda link, _: None, self._received, lambda link, _: None
            )
        )

    def _received(self, link: Link, messages: list[Message]) -> None:
        for kind, id, *body in messages:
            if self.refuses:
                link.close("enough")
            elif kind == PUT:
                self._values[body[3]] = body[6]
                link.send((PUT_RESPONSE, id, b"", 0))
            elif kind == GET:
                value = self._values.get(body[3])
                link.send((GET_RESPONSE, id, () if value is None else (value,), b"", 0))
            elif kind == REPLICA_GETS:
                keys = [parse_item_key(item)[2] for item in body[1]]
                values = [self._values.get(key) for key in keys]
                records = [None if each is None else record(int(each), each) for each in values]
                link.send((REPLICA_RECORDS, id, tuple(records), ()))


@pytest.fixture
async def nodes() -> AsyncIterator[list[IsolatedNode]]:
    async with AsyncExitStack() as stack:
        fakes = [IsolatedNode(name) for name in NAMES]
        for node in fakes:
            await stack.enter_async_context(node.links)
        yield fakes


def ring() -> Ring:
    return plan(tuple(Member(NodeId(name), name, "", 1.0) for name in NAMES), 16, 3).ring


async def observe(nodes: list[IsolatedNode], schedule: ProbeSchedule = SCHEDULE) -> Observations:
    addresses = {
        name: ("127.0.0.1", await node.links.listen())
        for name, node in zip(NAMES, nodes, strict=True)
    }
    observer = StalenessObserver(TableId(1), 3, ring(), schedule, Random(1))
    observations = await observer.observe(addresses)
    observer.check()
    return observations


@pytest.mark.slow
async def test_unreplicated_write_is_missed_by_two_of_three_owners(
    nodes: list[IsolatedNode],
) -> None:
    observations = await observe(nodes)
    assert set(observations) == {(1, 1), (2, 1), (1, 2)}
    for reads in observations.values():
        assert np.mean([behind for _, _, behind in reads]) == pytest.approx(2 / 3, abs=0.001)
    ages = sorted(t for _, t, _ in observations[1, 1])
    assert len(ages) % (len(NAMES) * 2) == 0
    assert ages[0] >= 0
    assert ages[len(ages) // 2] > 10


@pytest.mark.slow
async def test_counts_versions_behind(nodes: list[IsolatedNode]) -> None:
    """Each version is written through a different isolated owner."""
    schedule = SCHEDULE._replace(quorums={3: (1,), 1: (2,)}, versions=3)
    observations = await observe(nodes, schedule)
    assert set(observations) == {(1, 3), (2, 1)}
    for curve in build_curves(observations, None):
        assert curve.behind == pytest.approx([1 / 3] * 3)
        assert {step.model for step in curve.steps} == {None}


async def test_excluded_owner_is_not_read(nodes: list[IsolatedNode]) -> None:
    address = "127.0.0.1", await nodes[0].links.listen()
    observations = await StalenessObserver(TableId(1), 3, ring(), SCHEDULE, Random(1)).observe(
        {"n1": address}
    )
    assert {behind for reads in observations.values() for _, _, behind in reads} == {0}


async def test_node_that_owns_nothing_is_not_connected(nodes: list[IsolatedNode]) -> None:
    addresses = {
        name: ("127.0.0.1", await node.links.listen())
        for name, node in zip(("n1", "n2", "remote"), nodes, strict=True)
    }
    await nodes[2].links.__aexit__(None, None, None)
    assert await StalenessObserver(TableId(1), 3, ring(), SCHEDULE, Random(1)).observe(addresses)


async def test_disconnect_invalidates_the_measurement(nodes: list[IsolatedNode]) -> None:
    nodes[1].refuses = True
    with pytest.raises(CannotMeasure, match=r"operations failed.*enough"):
        await observe(nodes)


def test_a_slow_nodes_delay_is_moved_to_its_outgoing_links() -> None:
    link = Samples((53.0,))
    measured = ClusterModel([[0, 1]], [[link] * 2] * 2, [link] * 2)
    model = attribute_delay(measured, Fault(FaultKind.SLOW_NODE, slow_ms=100), 0)
    delays = Sampler(model, np.random.default_rng(1)).send(np.array([0, 1]), np.array([1, 0]))
    assert list(delays) == [103, 3]


def test_model_is_evaluated_at_actual_read_ages() -> None:
    """Writes stay invisible for a uniform 0 to 100 ms."""
    random, steps = (
        np.random.default_rng(1),
        len(VerifyPlan(3, 25, 1, 1000, 1).schedule.ages_ms) - 1,
    )
    hidden = random.uniform(0, 100, 50_000)
    model = Trials(np.zeros((1, 50_000)), np.zeros((1, 50_000)), hidden[None])
    ages = random.uniform(0, 100, 40_000)
    late = random.uniform(0, 100, 40_000) > ages
    reads = [(int(t * steps / 100), t, int(is_late)) for t, is_late in zip(ages, late, strict=True)]
    (curve,) = build_curves({(1, 1): reads}, model)
    assert (curve.reads, len(curve.steps)) == (40_000, steps)
    assert [step.t_ms for step in curve.steps] == pytest.approx(range(5, 100, 10), abs=0.5)
    assert curve.steps[2].observed == pytest.approx(0.75, abs=0.02)
    assert curve.rmse < 0.01
    (wrong,) = build_curves({(1, 1): reads}, model._replace(ahead=hidden[None] + 10))
    assert wrong.rmse == pytest.approx(0.1, abs=0.01)
    assert curve.as_json()["steps"][0]["t_ms"] == round(curve.steps[0].t_ms, 5)
