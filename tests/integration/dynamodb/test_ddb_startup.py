"""A gateway that starts before its cluster."""

from collections.abc import AsyncIterator

import pytest
from processes.cluster_process import until
from processes.gateway_process import GatewayProcess

from dynamo_node.local.cluster import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.integration]


@pytest.fixture
async def stopped() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(1) as cluster:
        await cluster.stop("n1")
        yield cluster


async def until_waiting(gateway: GatewayProcess) -> None:
    await until(lambda: "waiting for the cluster" in gateway.all_output(), "the gateway waits")


async def test_it_serves_once_a_node_answers(stopped: LocalCluster) -> None:
    async with GatewayProcess(stopped.seeds) as gateway:
        await until_waiting(gateway)
        await stopped.start("n1")
        await gateway.endpoint()
    assert gateway.status == 0


async def test_sigterm_ends_the_wait(stopped: LocalCluster) -> None:
    async with GatewayProcess(stopped.seeds) as gateway:
        await until_waiting(gateway)
    assert gateway.status == 0


async def test_it_gives_up_at_the_deadline(stopped: LocalCluster) -> None:
    gateway = GatewayProcess(stopped.seeds, "--wait-s=1")
    await gateway.ended()
    assert gateway.status == 1
    assert f"no node answered at {stopped.seeds}" in gateway.all_output()
