"""P11: with few owners, PR decides which reads succeed, and no other promise changes."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import contextmanager
from itertools import product

import pytest
from scenarios.call_results import drain
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig, Timing
from dynamo.messages.kv import GET, GET_RESPONSE, Get
from dynamo.model.pr import TABLE_PR
from dynamo.ring import partition_of, token_of
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.calls import Calls
from dynamo_client import QuorumNotReached, ReadCache, Unavailable, WritesFailed, backups, connect

pytestmark = pytest.mark.slow

KEY = "alice"
TABLES = (
    TableConfig("cart", 1, conflict_rule="siblings", pr=0),
    TableConfig("session", 2, conflict_rule="lww", pr=1),
    TableConfig("page", 3, conflict_rule="crdt", pr=0),
    TableConfig("stored", 4, conflict_rule="siblings"),
    TableConfig("cache", 5, conflict_rule="lww", pr=0),
)
SHAPE = ScenarioConfig(nodes=5, spares=0, tracks=0, partitions=8, tables=TABLES, timing=Timing())
REDIAL_MS = Timing().reconnect_delay_ms_max + 500


class Outage:
    """A client, and the nodes in their order for KEY in one table."""

    def __init__(self, simulation, db, name):
        self.simulation, self.db, self.table = simulation, db, db.table(name)
        self.cluster = simulation.cluster
        partition = partition_of(token_of(db.view().table(name).id, KEY.encode()), SHAPE.partitions)
        self.owners = [*self.cluster.ring.preference_list(partition, 3)]
        self.others = [node for node in self.cluster.machines if node not in self.owners]

    def hiding(self, nodes):
        """Cut these nodes off from the client and from the other nodes."""
        rest = [CLIENT, *(node for node in self.cluster.machines if node not in nodes)]
        return self.cutting(nodes, rest)

    @contextmanager
    def cutting(self, these, those):
        network = self.cluster.network
        for pair in product(these, those):
            network.route(*pair).blocked += 1
            for connection in network.between(*pair):
                connection.break_("partitioned", (0.0, 0.0))
        yield
        for pair in product(these, those):
            network.route(*pair).blocked -= 1

    async def settle(self):
        await self.simulation.passing(2 * REDIAL_MS)

    def count_partial_reads(self):
        machines = self.cluster.machines.values()
        return sum(each.process.kernel.state.metrics.partial_reads for each in machines)


def in_outage(name: str):
    def build_test(scenario: Callable[[Outage], Awaitable[None]]):
        async def run(simulation, _):
            async with connect(*[node.seed for node in simulation.cluster.config.nodes]) as db:
                await simulation.passing(REDIAL_MS)
                await scenario(Outage(simulation, db, name))

        return lambda: Simulation(0, SHAPE).run(run)

    return build_test


@in_outage("stored")
async def test_a_table_without_pr_needs_r_owners_until_a_call_or_a_command_says_otherwise(it):
    await it.table.put(KEY, "tea", w=3, ttl="1h")
    with it.hiding(it.owners[1:]):
        for call in (it.table.get, it.table.delete, lambda key: it.table.touch(key, ttl="1h")):
            with pytest.raises(QuorumNotReached, match="`pr`"):
                await call(KEY)
        with pytest.raises(QuorumNotReached, match="`pr`"):
            await drain(it.table.query(KEY))
        assert it.count_partial_reads() == 0
        assert (await it.table.get(KEY, pr=1)).partial
        assert it.count_partial_reads() == 1
        await it.db.alter_table("stored", pr=1)
        assert (await it.table.get(KEY)).value == "tea"


@in_outage("cart")
async def test_reads_that_promise_more_still_need_their_owners(it):
    await it.table.put(KEY, "tea", w=3)

    async def replace_in_bulk():
        async with it.table.batch_writer(timeout_ms=500) as writer:
            await writer.put(KEY, "mug")

    with it.hiding(it.owners[1:]):
        assert (await it.table.get(KEY)).value == "tea"
        for call in (
            lambda: it.table.get(KEY, r=2),
            lambda: it.table.get(KEY, pr=2),
            lambda: it.table.get(KEY, blocking_repair=True),
            lambda: it.db.table("cart", strict=True).get(KEY),
            lambda: drain(it.db.table("cart", strict=True).query(KEY)),
            lambda: it.db.table("cart", strict=True).touch(KEY, ttl="1h"),
            lambda: drain(it.db.session().table("cart").query(KEY)),
            lambda: drain(it.table.scan()),
            replace_in_bulk,
        ):
            with pytest.raises((QuorumNotReached, WritesFailed)):
                await call()


@in_outage("cart")
async def test_a_session_takes_a_partial_result_only_if_it_has_the_sessions_writes(it):
    mine = it.db.session().table("cart")
    await mine.put(KEY, "tea", w=3)
    with it.hiding(it.owners[1:]):
        assert (await mine.get(KEY)).value == "tea"
    with it.hiding(it.owners):
        assert not await it.table.get(KEY)
        with pytest.raises(QuorumNotReached):
            await mine.get(KEY)


@in_outage("cart")
async def test_a_result_from_hints_is_partial_and_is_not_cached(it):
    cached = it.db.table("cart", cache=ReadCache("1h"))
    await it.table.put(KEY, "tea", w=3)
    with it.hiding(it.owners):
        assert (await it.table.update(KEY, lambda _: "mug")).partial
        for item in (await cached.get(KEY), *await cached.batch_get([KEY])):
            assert (item.values, item.partial) == (["mug"], True)
    await it.settle()
    item = await cached.get(KEY)
    assert (sorted(item.values), item.partial) == (["mug", "tea"], False)


@in_outage("cart")
async def test_an_owner_without_the_value_waits_for_a_slow_one_that_has_it(it):
    first, slow, gone = it.owners
    with it.hiding([first]):
        await it.db.table("cart", strict=True).put(KEY, "tea")
        for node in (first, CLIENT):
            it.cluster.network.route(slow, node).delay_ms = 300
        it.cluster.machines[gone].kill()
    await it.simulation.until(
        lambda: slow in it.cluster.machines[first].process.kernel.state.peers.up
    )
    async with connect(it.cluster.config.node(first).seed, reads="server", timeout_ms=5000) as db:
        assert (await db.table("cart").get(KEY)).value == "tea"


@in_outage("cart")
async def test_a_query_pages_through_the_hints(it):
    names = [f"{number:02}".encode() for number in range(40)]
    with it.hiding(it.owners):
        for name in names:
            await it.table.put(KEY, 1, sort_key=name)
        await it.table.delete(KEY, sort_key=names.pop(7))
        for reverse in (False, True):
            entries = await drain(it.table.query(KEY, reverse=reverse))
            assert [each.sort_key for each in entries] == sorted(names, reverse=reverse)
            assert all(each.partial for each in entries)


@in_outage("cart")
async def test_a_delete_spares_the_sibling_that_it_did_not_see(it):
    await it.table.put(KEY, "seen", w=3)
    with it.hiding(it.owners[:1]):
        await it.db.table("cart", strict=True).put(KEY, "unseen")
        with it.hiding(it.owners[1:]):
            with pytest.raises(Unavailable):  # Success would mean that nothing is left.
                await it.table.delete(KEY)
            with pytest.raises(Unavailable):
                await it.table.put(KEY, "later", ttl="keep")
    with it.hiding(it.owners[1:]):
        await it.settle()
        await it.table.delete(KEY)
    await it.settle()
    assert (await it.table.get(KEY, r=3)).values == ["unseen"]


@in_outage("page")
async def test_a_removal_needs_an_owner(it):
    tags = it.table.set(KEY)
    await it.table.set(KEY, w=3).add("red")
    with it.hiding(it.owners):
        assert (await it.table.get(KEY)).partial
        with pytest.raises(Unavailable):
            await tags.remove("red")
        with pytest.raises(Unavailable):
            async with tags.atomic() as block:
                await block.remove("red")


@in_outage("cache")
async def test_under_lww_a_delete_needs_no_owner_but_an_update_does(it):
    await it.table.put(KEY, "signed in", w=3)
    with it.hiding(it.owners):
        await it.simulation.passing(10)
        with pytest.raises(Unavailable):
            await it.table.update(KEY, lambda _: "would replace the unseen value")
        await it.table.delete(KEY)
    await it.settle()
    assert not await it.table.get(KEY, r=3)


@in_outage("session")
async def test_a_touch_at_one_owner_is_on_w_disks_and_keeps_the_value_alive(it):
    await it.table.put(KEY, "signed in", w=3, ttl=5)
    with it.hiding(it.owners[1:]):
        assert (await it.table.get_and_touch(KEY, ttl="1h")).partial
        hints = [it.cluster.machines[node].process.kernel.hints.count() for node in it.others]
        assert sum(hints) >= 1
        await it.simulation.passing(10_000)
    with it.hiding(it.owners[:1]):
        await it.settle()
        assert (await it.table.get(KEY, r=2)).value == "signed in"


@pytest.mark.parametrize("name", ["cart", "page"])
def test_a_call_without_a_partial_flag_reports_no_partial_miss(name):
    @in_outage(name)
    async def scenario(it):
        async def read_in_block():
            async with it.table.set(KEY).atomic() as block:
                await block.get()

        calls = [lambda: it.table.touch(KEY, ttl="1h"), lambda: it.table.expires_at(KEY)]
        if name == "page":
            calls += [it.table.set(KEY).get, it.table.counter(KEY).get, read_in_block]
        with it.hiding(it.owners[1:]):
            for call in calls:
                with pytest.raises(QuorumNotReached, match="to tell that the item is missing"):
                    await call()
            assert (await it.table.get_and_touch(KEY, ttl="1h")).partial

    scenario()


@in_outage("session")
async def test_under_lww_a_write_that_depends_on_its_read_needs_r_owners(it):
    await it.table.put(KEY, "signed in", w=3, ttl="1h")
    with it.hiding(it.owners[1:]):
        await it.table.put(KEY, "hinted", ttl="1h")
        with pytest.raises(Unavailable):
            await it.table.update(KEY, lambda _: "unseen")
        with pytest.raises(Unavailable):
            await it.table.put(KEY, "unseen", ttl="keep")
        assert (await it.table.update(KEY, lambda _: "chosen", pr=1)).partial


@pytest.mark.parametrize("touching_owners", [1, 2])
@pytest.mark.parametrize("reads", ["client", "server"])
def test_an_update_spares_a_value_that_was_touched_on_the_other_side(touching_owners, reads):
    """With one touching owner, the update's read is not even partial."""

    @in_outage("cart")
    async def scenario(it):
        await it.table.put(KEY, "tea", w=3, ttl=5)
        touching = [*it.owners[:touching_owners], it.others[0]]
        updating = [*it.owners[touching_owners:], it.others[1]]
        with it.cutting(touching, updating):
            with it.cutting([CLIENT], updating):
                assert await it.table.touch(KEY, ttl="1h")
            with it.cutting([CLIENT], touching):
                await it.simulation.passing(6000)
                async with connect(it.cluster.config.node(it.others[1]).seed, reads=reads) as db:
                    cart = await db.table("cart").update(KEY, lambda seen: [*seen, "mug"])
                    assert (cart.value, cart.partial) == (["mug"], touching_owners == 2)
        await it.settle()
        assert sorted((await it.table.get(KEY, r=3)).values, key=str) == [["mug"], "tea"]

    scenario()


@in_outage("cart")
async def test_a_session_reads_an_item_whose_value_is_hidden(it):
    mine = it.db.session().table("cart")
    with it.hiding(it.others[:1]):  # so that nothing is reaped
        await mine.put(KEY, "tea", w=3, ttl=1)
        await it.simulation.passing(2000)
        assert not await mine.get(KEY)
        await mine.update(KEY, lambda _: "mug")
        assert (await mine.get(KEY)).values == ["mug"]


@in_outage("session")
async def test_the_hint_of_a_touch_answers_for_no_owner_even_after_a_restart(it):
    await it.table.put(KEY, "signed in", w=3, ttl="1h")
    with it.hiding(it.owners[1:]):
        assert await it.table.touch(KEY, ttl="2h")
        for node in it.others:
            it.cluster.machines[node].kill()
            it.cluster.machines[node].start()
        await it.settle()
        with pytest.raises(QuorumNotReached):
            await it.table.get(KEY, r=2)
        await it.table.put(KEY, "written", ttl="1h")
        assert await it.table.touch(KEY, ttl="3h")
        assert (await it.table.get(KEY, r=2)).value == "written"


@in_outage("session")
async def test_a_node_that_forwards_a_get_asks_the_other_owners_after_a_partial_answer(it):
    await it.table.put(KEY, "signed in", w=3)
    calls = Calls(it.cluster, "raw")
    with it.cutting(it.owners[:1], it.owners[1:]):
        await it.db.table("session", strict=True).delete(KEY)
        await it.settle()
        for node in 4 * it.others:  # A node prefers the owner that has answered it fastest.
            response = asyncio.Future()
            get = Get(
                GET, calls.next_id(), 1000, 0, 2, KEY.encode(), b"", 0, False, False, TABLE_PR
            )
            calls.call(node, get, response.set_result, 2000.0)
            assert (await response)[:3:2] == (GET_RESPONSE, ())
    assert it.count_partial_reads() > 0


@in_outage("cart")
async def test_the_search_for_a_complete_answer_leaves_time_for_the_write(it):
    await it.table.put(KEY, "tea", w=3, ttl="1h")
    slow = it.owners[1]
    with it.hiding(it.owners[2:]), it.cutting([slow], [it.owners[0], *it.others]):
        it.cluster.network.route(slow, CLIENT).delay_ms = 900
        await it.settle()
        async with connect(it.cluster.config.node(it.others[0]).seed, reads="server") as db:
            await it.settle()
            for _ in range(3):
                assert await db.table("cart").touch(KEY, ttl="1h", timeout_ms=800)
                assert (await db.table("cart").update(KEY, len, timeout_ms=800)).partial


@in_outage("session")
async def test_a_touch_does_not_wait_for_a_silent_fallback_node(it):
    await it.table.put(KEY, "signed in", w=3, ttl="1h")
    with it.hiding(it.owners[1:]):
        await it.settle()
        it.cluster.network.route(it.others[0], it.owners[0]).delay_ms = 1500
        assert await it.table.touch(KEY, ttl="2h", timeout_ms=250)


@in_outage("session")
async def test_a_touch_does_not_undo_the_delete_that_it_missed(it):
    await it.table.put(KEY, "signed in", w=3, ttl="1m")
    with it.hiding(it.owners[:1]):
        await it.db.table("session", strict=True).delete(KEY)
    with it.hiding(it.owners[1:]):
        await it.settle()
        assert await it.table.get_and_touch(KEY, ttl="1h")
    await it.settle()
    assert not await it.table.get(KEY, r=3)


@in_outage("cart")
async def test_nodes_that_have_just_met_wait_for_the_owners_to_dial_them(it):
    await it.table.put(KEY, "tea", w=3)
    with it.hiding(it.owners):
        for node in it.others:
            it.cluster.machines[node].kill()
            it.cluster.machines[node].start()
        kernels = [it.cluster.machines[node].process for node in it.others]
        await it.simulation.until(
            lambda: all(at.kernel and at.kernel.state.peers.up for at in kernels)
        )
        with pytest.raises(Unavailable):
            await it.table.get(KEY)
        reads = (
            it.table.get(KEY, timeout_ms=10_000),
            it.table.get_and_touch(KEY, ttl="1h", timeout_ms=10_000),
            drain(it.table.query(KEY, timeout_ms=10_000)),
        )
        assert not any(await asyncio.gather(*reads))


def test_a_restore_replaces_no_document_that_it_has_read_only_in_part(tmp_path):
    @in_outage("page")
    async def restore(it):
        await it.table.counter(KEY, w=3).add(1)
        await backups.snapshot(it.db, tmp_path / "all")
        with it.hiding(it.owners[:1]):
            await it.settle()
            await it.db.table("page", strict=True).counter(KEY).add(10)
        with it.hiding(it.owners[1:]):
            await it.settle()
            with pytest.raises(QuorumNotReached):  # The unseen 10 would be added to the backup's 1.
                await backups.restore_table(it.db, tmp_path / "all", "page", overwrite=True)

    restore()


@in_outage("session")
async def test_a_touch_is_stored_by_a_fallback_node_that_was_too_slow_for_its_read(it):
    await it.table.put(KEY, "signed in", w=3, ttl="1m")
    with it.hiding(it.owners[1:]):
        it.cluster.network.route(it.others[0], it.owners[0]).wan_ms = 600
        assert await it.table.touch(KEY, ttl="1h", w=3, timeout_ms=5000)
