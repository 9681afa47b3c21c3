"""Each deployment's own start command, through a cluster's life, with ever new IP addresses."""

import shutil
import signal

import pytest
from containers import Engine
from deploy_files import needs
from orchestrators import Compose, Kubernetes, Orchestrator, Systemd, until_members, use_items

pytestmark = needs("helm", "docker-compose", "curl", "ip", "setpriv", "unshare")

TABLES = {"tables": {"cart": {"n": 3}}}


async def live_through_everything(site: Orchestrator) -> None:
    engine, names = site.engine, [site.name(index) for index in range(3)]
    await site.scale(3)
    await until_members(site, 3)
    await use_items(site, "write")

    for name in names:  # Everything restarts at once, and no address survives.
        assert await engine.remove(name) == 0
    for name in names:
        site.start(name)
    await until_members(site, 3)
    await use_items(site, "read")

    for name in names:  # In the end no original disk is left.
        await engine.remove(name, signal.SIGKILL)
        shutil.rmtree(engine.volume(name))
        site.start(name)
        await until_members(site, 3)
        assert "rebuilding missing partitions" in "".join(engine.containers[name].log)
    await use_items(site, "read")

    for replicas in (5, 3, 4):
        await site.scale(replicas)
        await until_members(site, replicas)
        await use_items(site, "read")


async def test_helm_chart(engine: Engine) -> None:
    site = Kubernetes(engine, TABLES, {})
    await live_through_everything(site)
    ring = await engine.containers["client"].check("dynamo", "ring")
    assert all(f"zone-{number}" in ring for number in range(3))


async def test_helm_refuses_to_scale_below_the_replication_factor(engine: Engine) -> None:
    site = Kubernetes(engine, TABLES, {})
    await site.scale(3)
    await until_members(site, 3)
    with pytest.raises(AssertionError, match="fewer than the 3 that a table's N needs"):
        await site.scale(2)
    await until_members(site, 3)


async def test_compose(engine: Engine) -> None:
    await live_through_everything(Compose(engine, "compose.yml"))


async def test_systemd_unit(engine: Engine) -> None:
    await live_through_everything(Systemd(engine))
