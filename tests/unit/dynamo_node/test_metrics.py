"""The Prometheus exporter and its HTTP server."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from dynamo.metrics import TRANSIT_BOUNDS_MS, Histogram, Metrics
from dynamo.model.types import NodeId
from dynamo_client import NoNodeAnswered, connect
from dynamo_node.api.http.server import HEAD_BYTES_MAX, MetricsHttp, start_metrics_http
from dynamo_node.observability.metrics import (
    EngineState,
    LinkState,
    MemberState,
    MetricSources,
    NodeCollector,
    NodeState,
    build_registry,
)
from dynamo_node.runtime.directory import CannotStart

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/reference/metrics.md"
NOTHING = MetricSources()


def scraped(metrics: Metrics, sources: MetricSources = NOTHING) -> dict[tuple[str, ...], float]:
    """{(sample, label values…): value} of one scrape."""
    text = generate_latest(build_registry(NodeCollector(metrics, sources))).decode()
    return {
        (sample.name, *(sample.labels[label] for label in sorted(sample.labels))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_an_operation_is_counted_in_seconds_and_cumulatively() -> None:
    metrics = Metrics()
    for ms in (0.05, 3.0, 400.0, 20_000.0):
        metrics.put_unknown.observe(ms)
    seen = scraped(metrics)
    buckets = {
        key[1]: value
        for key, value in seen.items()
        if key[0] == "dynamo_operation_seconds_bucket" and key[2:] == ("put", "unknown")
    }
    assert (buckets["0.0001"], buckets["0.003"], buckets["0.5"], buckets["10.0"]) == (1, 2, 3, 3)
    assert buckets["+Inf"] == seen["dynamo_operation_seconds_count", "put", "unknown"] == 4
    assert seen["dynamo_operation_seconds_sum", "put", "unknown"] == pytest.approx(20.40305)
    assert seen["dynamo_operation_seconds_count", "put", "ok"] == 0


def test_counters_groups_and_siblings() -> None:
    metrics = Metrics()
    metrics.hedges = 3
    metrics.too_many_siblings = 2
    metrics.commit_group.observe(17)
    metrics.fsync_ms.observe(1.5)
    metrics.siblings.observe(0)
    seen = scraped(metrics)
    assert seen["dynamo_hedges_total",] == 3
    assert seen["dynamo_too_many_siblings_total",] == 2
    assert seen["dynamo_commit_group_writes_bucket", "16.0"] == 0
    assert seen["dynamo_commit_group_writes_bucket", "32.0"] == 1
    assert seen["dynamo_fsync_seconds_sum",] == 0.0015
    assert seen["dynamo_get_siblings_bucket", "0.0"] == 1


def test_states_are_read_at_the_time_of_the_scrape() -> None:
    states = [NodeState(partitions_missing=9), NodeState(partitions_missing=4)]
    engine = EngineState(memory_table_bytes=5, refusing=True, checkpoints=2, checkpoint_ms=1500)
    sources = MetricSources(node=lambda: states.pop(0), engine=lambda: engine)
    registry = build_registry(NodeCollector(Metrics(), sources._replace(node=lambda: states[0])))
    assert b"dynamo_partitions_missing 9.0" in generate_latest(registry)
    del states[0]
    assert b"dynamo_partitions_missing 4.0" in generate_latest(registry)
    seen = scraped(Metrics(), sources)
    assert (seen["dynamo_memory_table_bytes",], seen["dynamo_writes_blocked",]) == (5, 1)
    assert (seen["dynamo_checkpoints_total",], seen["dynamo_checkpoint_seconds_total",]) == (2, 1.5)


def test_links_are_per_peer_and_clients_are_summed() -> None:
    links = [LinkState("n2", 10, 1, 2, 3, 4), LinkState("", 5), LinkState("", 6)]
    seen = scraped(Metrics(), MetricSources(links=lambda: links))
    assert seen["dynamo_link_queued_bytes", "n2"] == 10
    assert seen["dynamo_link_messages_total", "in", "n2"] == 1
    assert seen["dynamo_link_messages_total", "out", "n2"] == 2
    assert seen["dynamo_link_bytes_total", "out", "n2"] == 4
    assert (seen["dynamo_clients",], seen["dynamo_client_queued_bytes",]) == (2, 11)


def test_transit_times_are_per_peer_in_seconds() -> None:
    transit_times = Histogram(TRANSIT_BOUNDS_MS)
    for ms in (0.04, 75.0):
        transit_times.observe(ms)
    seen = scraped(Metrics(), MetricSources(transit_times=lambda: {NodeId("n2"): transit_times}))
    buckets = {
        key[1]: value for key, value in seen.items() if key[0].endswith("transit_seconds_bucket")
    }
    assert (buckets["5e-05"], buckets["0.07"], buckets["0.08"], buckets["+Inf"]) == (1, 1, 2, 2)
    assert seen["dynamo_link_transit_seconds_sum", "n2"] == pytest.approx(0.07504)


def test_member_states_and_flapping() -> None:
    members = [
        MemberState("n2", "alive", True, -250),
        MemberState("n3", "dead", False),
        MemberState("n4", "suspect", True),
    ]
    seen = scraped(Metrics(), MetricSources(members=lambda: members))
    states = {key[1:]: value for key, value in seen.items() if key[0] == "dynamo_member_state"}
    assert len(states) == 12
    assert {key for key, value in states.items() if value} == {
        ("n2", "alive"),
        ("n3", "dead"),
        ("n4", "suspect"),
    }
    assert (seen["dynamo_members_unreachable",], seen["dynamo_members_flapping",]) == (1, 1)


def test_every_metric_is_documented_and_every_documented_one_exists() -> None:
    text = generate_latest(build_registry(NodeCollector(Metrics(), MetricSources()))).decode()
    served = set(re.findall(r"^# TYPE (dynamo_\w+)", text, re.MULTILINE))
    documented = set(re.findall(r"^\| `(dynamo_(?!ddb_)\w+)", DOCUMENT.read_text(), re.MULTILINE))
    assert documented == served


class Node:
    """A metrics server with controllable readiness."""

    def __init__(self) -> None:
        self.is_ready = True
        self.metrics = Metrics()
        self.http: MetricsHttp

    async def start(self, **bounds: Any) -> MetricsHttp:
        registry = build_registry(NodeCollector(self.metrics, MetricSources()))
        self.http = await start_metrics_http(
            "127.0.0.1", 0, lambda: registry, lambda: self.is_ready, **bounds
        )
        return self.http

    async def ask(self, raw: bytes) -> tuple[int, dict[str, str], bytes]:
        """(status, headers, body) of the answer to these bytes."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.http.port)
        writer.write(raw)
        answer = await reader.read()
        writer.close()
        head, _, body = answer.partition(b"\r\n\r\n")
        first, *lines = head.decode().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines)
        assert len(body) == (0 if raw.startswith(b"HEAD") else int(headers["Content-Length"]))
        return int(first.split()[1]), headers, body


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    await node.start()
    yield node
    await node.http.stop()


async def test_metrics_are_served_as_text(node: Node) -> None:
    node.metrics.forwards = 7
    status, headers, body = await node.ask(b"GET /metrics?x=1 HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (status, headers["Connection"]) == (200, "close")
    assert headers["Content-Type"].startswith("text/plain; version=")
    assert b"dynamo_forwards_total 7.0" in body


async def test_health_follows_the_node(node: Node) -> None:
    ask = b"GET /health HTTP/1.1\r\n\r\n"
    status, headers, body = await node.ask(ask)
    assert (status, headers["Content-Type"], json.loads(body)) == (
        200,
        "application/json",
        {"ready": True},
    )
    node.is_ready = False
    status, _, body = await node.ask(ask)
    assert (status, json.loads(body)) == (503, {"ready": False})


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", 404),
        (b"GET /metrics/ HTTP/1.1\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 0\r\n\r\n", 405),
        (b"HEAD /health HTTP/1.1\r\n\r\n", 405),
        (b"GET /health?check=all HTTP/1.1\r\n\r\n", 400),
        (b"hello\r\n\r\n", 400),
        (b"GET /metrics SPDY/3\r\n\r\n", 400),
        (b"\r\n\r\n", 400),
        (bytes(range(256)) + b"\r\n\r\n", 400),
        (b"GET /metrics HTTP/1.1\r\nX: " + b"x" * HEAD_BYTES_MAX + b"\r\n\r\n", 431),
    ],
)
async def test_invalid_requests_get_http_errors(node: Node, raw: bytes, status: int) -> None:
    answered, headers, body = await node.ask(raw)
    assert answered == status
    assert headers["Date"].endswith(" GMT")
    assert body.decode().strip() or raw.startswith(b"HEAD")
    assert ("Allow" in headers) == (status == 405)


async def test_native_client_gets_a_wrong_port_error(node: Node) -> None:
    """A native handshake never contains the blank line that ends HTTP headers."""
    port = node.http.port
    with pytest.raises(NoNodeAnswered, match=f"speaks HTTP.* try port {port - 200}"):
        async with asyncio.timeout(10), connect(f"127.0.0.1:{port}"):
            pass


async def test_an_offer_to_upgrade_is_ignored(node: Node) -> None:
    offer = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"
    assert (await node.ask(b"GET /health HTTP/1.1\r\n%b\r\n" % offer))[0] == 200


async def test_early_disconnect_is_harmless(node: Node) -> None:
    _, writer = await asyncio.open_connection("127.0.0.1", node.http.port)
    writer.write(b"GET /met")
    writer.transport.abort()
    assert (await node.ask(b"GET /health HTTP/1.1\r\n\r\n"))[0] == 200


@pytest.mark.parametrize("header", [b"", b"Content-Length: 0\r\n"], ids=["plain", "aiohttp"])
async def test_a_client_that_closes_its_half_gets_the_response(node: Node, header: bytes) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", node.http.port)
    writer.write(b"GET /health HTTP/1.0\r\n%b\r\n" % header)
    writer.write_eof()
    response = await reader.read()
    assert response.startswith(b"HTTP/1.0 200 ")
    assert response.endswith(b'{"ready": true}\n')
    writer.close()


async def test_a_malformed_request_is_not_logged(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    assert (await node.ask(b"GET /health HTTP/1.1\r\nCookie secret\r\n\r\n"))[0] == 400
    assert "secret" not in caplog.text


@pytest.mark.parametrize("query", [b"", b"?check=ready", b"?check=local", b"?check=live"])
@pytest.mark.parametrize("is_ready", [True, False])
async def test_health_is_the_same_with_and_without_aiohttp(
    node: Node, query: bytes, is_ready: bool
) -> None:
    node.is_ready = is_ready
    head = b"GET /health%b HTTP/1.1\r\nHost: n1\r\nUser-Agent: kube-probe/1.35\r\n" % query
    answers = [await node.ask(head + end) for end in (b"\r\n", b"Content-Length: 0\r\n\r\n")]
    for _, headers, _ in answers:
        del headers["Date"]
    assert answers[0] == answers[1]


async def test_incomplete_headers_time_out() -> None:
    http = await Node().start(timeout_s=0.02)
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        stack.push_async_callback(http.stop)
        reader, writer = await asyncio.open_connection("127.0.0.1", http.port)
        stack.callback(writer.close)
        writer.write(b"GET /metrics HTTP/1.1\r\nX-Slow: ")
        with suppress(ConnectionResetError):  # an abrupt end will do as well
            assert await reader.read() == b""


async def test_oldest_connection_is_evicted_at_the_limit() -> None:
    node = Node()
    http = await node.start(connections_max=3)
    async with AsyncExitStack() as stack, asyncio.timeout(30):
        for _ in range(10):
            _, idle = await asyncio.open_connection("127.0.0.1", http.port)
            stack.callback(idle.close)
        stack.push_async_callback(http.stop)
        assert (await node.ask(b"GET /health HTTP/1.1\r\n\r\n"))[0] == 200
        assert len(http._open) <= 3


async def test_stop_aborts_open_connections(node: Node) -> None:
    other = Node()
    http = await other.start(timeout_s=3600)
    _, writer = await asyncio.open_connection("127.0.0.1", http.port)
    async with asyncio.timeout(30):
        await http.stop()
    writer.close()


async def test_a_port_in_use_is_named(node: Node) -> None:
    registry = build_registry(NodeCollector(Metrics(), MetricSources()))
    with pytest.raises(CannotStart, match=f"127.0.0.1:{node.http.port}"):
        await start_metrics_http("127.0.0.1", node.http.port, lambda: registry, lambda: True)
