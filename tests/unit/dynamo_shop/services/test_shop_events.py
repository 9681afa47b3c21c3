"""Topics, consumer groups, queues and rules, in virtual time."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
from shop.seeds import seeds
from shop.simulation import Process, SimulatedShop
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import events_pb2
from dynamo_protos.shop.events_pb2 import Event
from dynamo_shop.domain.errors import Busy, PeerFailed
from dynamo_shop.runtime.events import consume, consume_batches, publish
from dynamo_shop.services.events import groups, log, logic, queues, rules, servicer


class Bus:
    """A shop with only the events service."""

    def __init__(self, seed: int = 1, faults: float = 0.0) -> None:
        self.shop = SimulatedShop(seed, faults=faults, services=("events",))
        self.front: Any = self.shop.start()

    async def call(self, method: str, **fields: Any) -> Any:
        service = events_pb2.DESCRIPTOR.services_by_name["EventsService"]
        request = getattr(events_pb2, service.methods_by_name[method].input_type.name)(**fields)
        return await getattr(self.front.stub("events", None), method)(request, timeout=30)

    async def publish(self, *ids: str, kind: str = "thing.made") -> None:
        """An id's first letter is its key."""
        await publish(self.front, "t", [Event(event_id=i, key=i[0], kind=kind) for i in ids], 5000)

    def follow(
        self, group: str, fails: Callable[[str], bool] = lambda _: False, **options: Any
    ) -> list[str]:
        """Start a consumer and return the list of the ids that it handles."""
        handled: list[str] = []

        async def handle(event: Event) -> None:
            if fails(event.event_id):
                raise Busy("try later")
            handled.append(event.event_id)

        self.front.run(consume(self.front.host, "t", group, handle, **options))
        return handled

    async def receive(self, queue: str = "q", **fields: Any) -> dict[str, Any]:
        response = await self.call("ReceiveMessages", queue=queue, **fields)
        return {message.event.event_id: message for message in response.messages}

    async def settle(self, message: Any, error: str = "") -> None:
        names = {"queue": message.queue, "message_id": message.message_id}
        await self.call("SettleMessage", receive_count=message.receive_count, error=error, **names)


def run_bus(act: Callable[[Bus], Awaitable[None]]) -> None:
    async def run() -> None:
        await act(Bus())

    run_virtually(run())


def test_each_group_sees_each_event_of_its_kinds() -> None:
    async def act(bus: Bus) -> None:
        early, filtered = bus.follow("early"), bus.follow("filtered", kinds=("other.*",))
        await bus.publish("a1", "a2")
        await bus.publish("a3", "a2", kind="other.made")
        late = bus.follow("late")
        await passing(5)
        assert (early, late, filtered) == (["a1", "a2", "a3"], ["a1", "a2", "a3"], ["a3"])
        assert [each.lag for each in (await bus.call("ListGroups", topic="t")).groups] == [0, 0, 0]

    run_bus(act)


def test_events_share_writes_and_idle_groups_write_nothing() -> None:
    async def act(bus: Bus) -> None:
        followers = [bus.follow(f"g{n}") for n in range(8)]
        for step in range(100):
            await asyncio.gather(*(bus.publish(f"k{step}-{n}") for n in range(5)))
        await passing(5)
        assert {len(each) for each in followers} == {500}
        assert bus.shop.operations.total() < 250
        bus.shop.operations.clear()
        await passing(30)
        assert not [table for table, is_write in bus.shop.operations if is_write]

    run_bus(act)


def test_failed_event_holds_back_only_its_key() -> None:
    async def act(bus: Bus) -> None:
        broken = {"a1"}
        handled = bus.follow("g", lambda id: id in broken)
        await bus.publish("a1", "a2", "b1")
        await passing(2)
        await bus.publish("a3", "b2")
        await passing(2)
        assert handled == ["b1", "b2"]
        broken.clear()
        await passing(10)
        assert handled[2:] == ["a1", "a2", "a3"]
        assert not bus.shop.store.strong("shop_queue").dump()

    run_bus(act)


@pytest.mark.slow
def test_poison_event_becomes_a_dead_letter_and_can_be_redriven() -> None:
    async def act(bus: Bus) -> None:
        broken = {"a1"}
        handled = bus.follow("g", lambda id: id in broken)
        await bus.publish("a1", "a2")
        await passing(900)
        (dead,) = (await bus.call("ListDeadLetters")).messages
        assert (handled, dead.queue, dead.receive_count) == (["a2"], "t.g", queues.RECEIVES)
        assert "try later" in dead.error
        assert bus.front.host.calls.metrics.registry.get_sample_value("shop_dead_letters") == 1
        broken.clear()
        assert (await bus.call("Redrive", queue="t.g", message_id=dead.message_id[:-2])).moved == 0
        assert (await bus.call("Redrive", queue="t.g")).moved == 1
        await passing(15)
        assert (handled, (await bus.call("ListDeadLetters")).messages) == (["a2", "a1"], [])

    run_bus(act)


def test_full_backlog_leaves_events_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "BACKLOG_MAX", 2)

    async def act(bus: Bus) -> None:
        broken = {"a1", "b1"}
        handled = bus.follow("g", lambda id: id in broken)
        await bus.publish("a1", "b1")
        await passing(1)
        await bus.publish("c1")
        await passing(5)
        assert not handled
        broken.clear()
        await passing(10)
        assert sorted(handled) == ["a1", "b1", "c1"]

    run_bus(act)


def test_failed_batch_is_repeated_event_by_event() -> None:
    async def act(bus: Bus) -> None:
        handled: list[str] = []

        async def handle(events: list[Event]) -> None:
            ids = [event.event_id for event in events]
            if "b1" in ids:
                raise Busy("try later")
            handled.extend(ids)

        await bus.publish("a1", "b1", "c1", "b2", "a2")
        bus.front.run(consume_batches(bus.front.host, "t", "g", handle))
        await passing(3)
        assert handled == ["a1", "c1", "a2"]

    run_bus(act)


def test_slow_handler_keeps_its_lease() -> None:
    async def act(bus: Bus) -> None:
        started: list[str] = []

        async def handle(event: Event) -> None:
            started.append(event.event_id)
            await passing(25)

        for process in (bus.front, bus.shop.start()):
            process.run(consume(process.host, "t", "g", handle))
        await bus.publish("a1")
        await passing(45)
        assert started == ["a1"]

    run_bus(act)


def test_queue_hides_counts_and_orders_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queues, "WINDOW_MAX", 3)

    async def act(bus: Bus) -> None:
        waiting = asyncio.ensure_future(bus.receive(wait_ms=20_000, visibility_ms=5000))
        await passing(3.5)
        events = [Event(event_id=id, key=id[0]) for id in ("a1", "a2", "b1", "c1")]
        await bus.call("Enqueue", queue="q", events=events)
        first = await waiting
        assert (list(first), await bus.receive()) == (["a1", "b1"], {})
        await bus.settle(first["b1"])
        await passing(5)
        second = await bus.receive()
        assert {id: each.receive_count for id, each in second.items()} == {"a1": 2, "c1": 1}
        with pytest.raises(PeerFailed) as stale:
            await bus.settle(first["a1"])
        assert stale.value.reason == "RECEIPT_EXPIRED"
        await bus.settle(second["a1"], "failed")
        assert list(await bus.receive(wait_ms=5000, receives_max=2)) == ["a2"]
        (dead,) = (await bus.call("ListDeadLetters", queue="q")).messages
        assert (dead.event.event_id, dead.error) == ("a1", "failed")

    run_bus(act)


def test_rule_copies_later_matching_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rules, "RULES_MAX", 1)

    async def act(bus: Bus) -> None:
        async def send(id: str, kind: str, **attributes: str) -> None:
            event = Event(event_id=id, kind=kind, attributes=attributes)
            await bus.call("Publish", topic="t", events=[event])

        await send("earlier", "order.paid", country="France")
        rule = {"topic": "t", "kinds": ["order.*"], "attributes": {"country": "Fr*"}, "queue": "q"}
        await bus.call("PutRule", rule_id="r", **rule)
        with pytest.raises(PeerFailed, match="delete one"):
            await bus.call("PutRule", rule_id="another", **rule)
        await send("match", "order.paid", country="France")
        await send("kind", "stock.low", country="France")
        await send("country", "order.paid", country="Peru")
        await send("none", "order.paid")
        await passing(2)
        await bus.call("DeleteRule", rule_id="r")
        await send("later", "order.paid", country="France")
        await passing(2)
        assert (list(await bus.receive()), (await bus.call("ListRules")).rules) == (["match"], [])

    run_bus(act)


@pytest.mark.parametrize("partitions", [1, 2])
def test_old_events_are_deleted_once_read(monkeypatch: pytest.MonkeyPatch, partitions: int) -> None:
    monkeypatch.setattr(log, "RETENTION_MS", 10_000)
    monkeypatch.setattr(servicer, "TRIM_INTERVAL_S", 20)

    async def act(bus: Bus) -> None:
        bus.shop.flags.apply({"events.partitions": partitions})
        await bus.publish("a1")
        read = {"topic": "t", "group": "slow", "member": "m"}
        await bus.call("ReadGroup", **read)
        await passing(5)
        await bus.call("ReadGroup", position=partitions, **read)
        await bus.publish("a2")
        await passing(45)
        bus.front.kill()
        bus.front = bus.shop.start()
        await bus.publish("a3")
        slow, new = bus.follow("slow"), bus.follow("new")
        await passing(2)
        assert slow == new == ["a2", "a3"]

    run_bus(act)


def test_group_beyond_the_cached_tail_reads_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servicer, "CACHED_TOPICS_MAX", 1)
    monkeypatch.setattr(groups, "CACHED_GROUPS_MAX", 1)

    async def act(bus: Bus) -> None:
        large = [Event(event_id=f"a{n}", key="a", payload=bytes(300_000)) for n in range(12)]
        await bus.call("Publish", topic="t", events=large)
        one = bus.follow("one")
        await passing(5)
        await bus.call("Publish", topic="other", events=[Event()])
        two = bus.follow("two")
        await passing(5)
        assert one == two == [event.event_id for event in large]

    run_bus(act)


@pytest.mark.parametrize(
    ("method", "fields", "problem"),
    [
        ("Publish", {"topic": "A b", "events": [Event()]}, "topic"),
        ("Publish", {"topic": "t"}, "events"),
        ("Publish", {"topic": "t", "events": [Event()] * (logic.EVENTS_MAX + 1)}, "events"),
        ("Publish", {"topic": "t", "events": [Event(key="k" * 201)]}, "events.key"),
        ("Publish", {"topic": "t", "events": [Event(payload=bytes(400_001))]}, "bytes"),
        ("ReadGroup", {"topic": "t", "group": "g", "member": "m", "position": 7}, "position"),
        ("ReadGroup", {"topic": "t", "group": "g", "member": "m", "wait_ms": 25_001}, "wait_ms"),
        ("ReadGroup", {"topic": "t", "group": "g/2/2", "member": "m"}, "NAME/I/N"),
        ("ReadGroup", {"topic": "t", "group": "g/0/17", "member": "m"}, "NAME/I/N"),
        ("ReceiveMessages", {"queue": "q", "limit": 101}, "limit"),
        ("PutRule", {"rule_id": "r", "topic": "t", "queue": "q", "kinds": ["k"] * 21}, "kinds"),
    ],
)
def test_invalid_request_changes_nothing(method: str, fields: dict[str, Any], problem: str) -> None:
    async def act(bus: Bus) -> None:
        with pytest.raises(PeerFailed, match=problem) as refused:
            await bus.call(method, **fields)
        assert refused.value.code in ("INVALID_ARGUMENT", "RESOURCE_EXHAUSTED")
        assert not any(bus.shop.store.dump().values())

    run_bus(act)


@pytest.mark.slow
def test_partitions_spread_a_topic_over_the_store_and_a_group_over_processes() -> None:
    async def act(bus: Bus) -> None:
        handled: list[list[str]] = []

        def start() -> None:
            async def handle(event: Event) -> None:
                mine.append(event.event_id)

            handled.append(mine := list[str]())
            process = bus.shop.start()
            process.run(consume(process.host, "t", "g", handle))

        async def send(rounds: range) -> list[str]:
            for number in rounds:
                await bus.publish(*(f"{key}{number}" for key in "pqrstuvw"))
                await passing(0.5)
            await passing(5)
            return [f"{key}{number}" for number in rounds for key in "pqrstuvw"]

        start()
        early = await send(range(5))
        bus.shop.flags.apply({"events.partitions": 4})
        sent = early + await send(range(5, 30))
        start()  # the first process holds every partition
        sent += await send(range(30, 90))
        late = await send(range(90, 100))
        assert [len(set(each) & set(late)) for each in handled] == [40, 40]
        counts = Counter(id for each in handled for id in each)
        assert ({counts[id] for id in early + late}, set(counts)) == ({1}, {*sent, *late})
        keys = Counter(key for key, _ in bus.shop.store.dump()["shop_event"])
        assert (len(keys), max(keys.values())) == (1 + log.STRIPES, 12)
        listed = (await bus.call("ListGroups", topic="t")).groups
        assert [(each.group, each.lag) for each in listed] == [("g", 0)]

        for process in bus.shop.processes:
            process.kill()
        bus.front = bus.shop.start()
        bus.shop.flags.apply({})
        resumed, new = bus.follow("g"), bus.follow("new")
        await bus.publish("z1")
        await passing(5)
        assert (resumed, sorted(new)) == (["z1"], sorted([*sent, *late, "z1"]))

    run_bus(act)


async def run_schedule(seed: int, partitions: tuple[int, ...]) -> None:
    bus, seen = Bus(seed, faults=0.04), {"g1": list[str](), "g2": list[str]()}
    shop, failures = bus.shop, Counter[str]()

    def start() -> Process:
        process = shop.start()
        for group, ids in seen.items():

            async def handle(event: Event, ids: list[str] = ids) -> None:
                await shop.delay()
                if failures[event.event_id] < 3 and shop.rng.random() < 0.1:
                    failures[event.event_id] += 1
                    raise Busy("try later")
                ids.append(event.event_id)

            process.run(consume(process.host, "t", group, handle))
        return process

    async def produce(key: str) -> None:
        number = 0
        while number < 10:
            await passing(shop.rng.expovariate(0.5))
            with suppress(PeerFailed):
                await bus.publish(f"{key}{number}")
                number += 1

    async def crash() -> None:
        running = [start(), start()]
        for total in partitions:
            shop.flags.apply({"events.partitions": total})
            await passing(shop.rng.expovariate(0.2))
            running.pop(shop.rng.randrange(2)).kill()
            running.append(start())

    await asyncio.gather(crash(), *map(produce, "abcd"))
    shop.faults = 0
    await passing(150)
    for ids in seen.values():
        for key in "abcd":
            first_deliveries = [id for id in dict.fromkeys(ids) if id[0] == key]
            assert first_deliveries == [f"{key}{number}" for number in range(10)]


@pytest.mark.rotating(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(4))
@pytest.mark.parametrize("partitions", [(1, 1, 1, 1), (1, 3, 1, 2)])
def test_no_event_is_lost_or_reordered_under_crashes(
    seed: int, partitions: tuple[int, ...]
) -> None:
    run_virtually(run_schedule(seed, partitions))
