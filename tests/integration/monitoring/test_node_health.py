"""A node's HTTP and gRPC health follow its quorum; its liveness does not."""

import asyncio
from pathlib import Path

import aiohttp
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from processes.cluster_process import DEADLINE_S, ClusterProcess, until
from timing.polling import pause

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def read_health(port: int) -> dict[str, bool]:
    """Return the result of each check at the node with this native port."""
    results = {}
    async with aiohttp.ClientSession() as http:
        for query in ("", "?check=local", "?check=live"):
            async with http.get(f"http://127.0.0.1:{port + 200}/health{query}") as response:
                results[f"/health{query}"] = response.ok
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port + 100}") as channel:
        for service in ("", "liveness"):
            request = health_pb2.HealthCheckRequest(service=service)
            reply = await health_pb2_grpc.HealthStub(channel).Check(request, timeout=DEADLINE_S)
            results[f"grpc {service}".strip()] = reply.status == reply.SERVING
    return results


async def wait_for_failing(port: int, expected: set[str]) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while {name for name, ok in (await read_health(port)).items() if not ok} != expected:
            await pause()


async def test_a_node_whose_peers_fall_silent_is_live_but_not_ready(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data") as cluster:
        await wait_for_failing(cluster.port, set())
        await cluster.freeze("n2", "n3")
        try:
            await wait_for_failing(cluster.port, {"/health", "grpc"})
            cluster.thaw("n2")
            await wait_for_failing(cluster.port, set())
        finally:
            cluster.thaw("n2", "n3")


async def test_a_killed_peer_is_a_warning_and_a_stopped_one_is_not(tmp_path: Path) -> None:
    def list_losses(name: str) -> dict[str, tuple[str, str]]:
        losses = [each for each in cluster.events(name) if each["event"] == "peer lost"]
        return {each["peer"]: (each["level"], each["reason"]) for each in losses}

    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        cluster.kill("n3")
        await until(lambda: "n3" in list_losses("n1"), "n1 loses n3")
        cluster.stop_node("n2")
        await until(lambda: "n2" in list_losses("n1") and "n1" in list_losses("n2"), "n2 stops")
        level, reason = list_losses("n1")["n3"]
        assert level == "warning"
        assert "without a goodbye" in reason or "reset" in reason
        assert list_losses("n1")["n2"] == ("info", "goodbye: shutting down")
        assert list_losses("n2")["n1"] == ("info", "shutting down")
