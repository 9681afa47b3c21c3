"""A lost disk that is replaced with `--bootstrap` is rebuilt before it counts in a quorum."""

from contextlib import suppress

import pytest
from drivers.table_kinds import EVENTUAL_KINDS, REGISTER_KINDS, GatewayError, Sibling, Strong
from simulated_table import run_on_table

from dynamo.kernel.handshake import Handshake
from dynamo.repair.recovery.lineage import ANCESTORS_MAX
from dynamo_client import Unavailable

pytestmark = pytest.mark.slow


async def lose_one_of_two_copies(table):
    """Leave an acknowledged write on n1 alone, which is down. Only n3 runs."""
    await table.client.put("key", "old")
    await table.expect_everywhere(["old"])
    await table.kill("n3")
    await table.client.replace("key", "new")
    await table.kill("n1")
    table.machines["n2"].lose_disk()


@pytest.mark.parametrize("is_alone", [False, True], ids=["beside a member", "alone"])
@pytest.mark.parametrize("kind", [*EVENTUAL_KINDS, *REGISTER_KINDS])
def test_an_acknowledged_write_survives(kind, is_alone):
    async def scenario(table):
        await lose_one_of_two_copies(table)
        table.machines["n2"].bootstrap_again()
        await table.simulation.passing(2000 if is_alone else 0)
        table.machines["n3"].start()
        await table.simulation.passing(5000)
        with suppress(Unavailable, GatewayError):
            assert await table.client.get("key") == ["new"]
        await table.start("n1")
        assert await table.client.get("key") == ["new"]
        await table.expect_everywhere(["new"])

    run_on_table(kind, scenario)


def test_beside_members_that_ignore_the_founder_flag(monkeypatch):
    async def scenario(table):
        await lose_one_of_two_copies(table)
        table.machines["n2"].bootstrap_again()
        table.machines["n3"].start()
        await table.simulation.passing(5000)
        with pytest.raises(Unavailable):
            await table.client.get("key")
        await table.start("n1")
        assert await table.client.get("key") == ["new"]

    def find_as_earlier_release(self, peer):
        return find(self, peer._replace(is_founder=False))

    find = Handshake.find_later_boot
    monkeypatch.setattr(Handshake, "find_later_boot", find_as_earlier_release)
    run_on_table(Strong, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_a_node_with_workers(kind, seed):
    async def scenario(table):
        await table.client.put("key", "value")
        workers = [each for name, each in table.machines.items() if name.startswith("n1")]
        for worker in workers:
            worker.lose_disk()
        workers[0].bootstrap_again()
        await table.simulation.passing(100)
        await table.start(*table.machines)
        assert workers[0].process.boot.boot_count > 1
        assert await table.client.get("key") == ["value"]

    run_on_table(kind, scenario, seed=seed, workers=2)


def test_a_first_contact_that_never_knew_the_lost_disk():
    async def scenario(table):
        machines = table.machines
        others = [name for name in machines if name not in ("n2", "n3")]
        machines["n2"].lose_disk()
        machines["n3"].lose_disk()
        machines["n3"].start()
        await table.simulation.passing(2000)
        await table.kill(*others)
        machines["n2"].bootstrap_again()
        await table.simulation.passing(2000)
        await table.kill("n2")
        machines["n2"].start()
        await table.simulation.passing(2000)
        bootstrapped = machines["n2"].process.boot
        assert not bootstrapped.missing
        for name in others:
            machines[name].start()
        await table.simulation.passing(5000)
        assert machines["n2"].process.boot.incarnation != bootstrapped.incarnation

    run_on_table(Sibling, scenario, nodes=ANCESTORS_MAX + 1, partitions=16)
