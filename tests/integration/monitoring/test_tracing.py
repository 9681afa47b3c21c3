"""Traces from a client through the coordinator to the replicas, with the OpenTelemetry SDK."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from aiohttp import web
from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from processes.cluster_process import NODE_COMMAND, Program, free_port, until
from timing.generous_timeouts import delay_failover

from dynamo.config import PRESETS, builtin
from dynamo.messages.kv import GET, REPLICA_PUT, STATUS_REQUEST
from dynamo.messages.registry import SPECS
from dynamo.wire import Callbacks, Hello, LinkSet
from dynamo.wire.tracing.propagation import TRACED
from dynamo_client import PermissionDenied, connect, sync
from dynamo_node import LocalCluster
from dynamo_node.api.servers import run_servers
from dynamo_node.config.renderer import render
from dynamo_node.observability import tracing
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = pytest.mark.slow

OPTIONS = {"timeout_ms": 15_000, "connect_timeout_ms": 15_000, "tracing": True}
TRACE_ID, SPAN_ID = "ab" * 16, "cd" * 8
PARENT = {"traceparent": f"00-{TRACE_ID}-{SPAN_ID}-01", "tracestate": "vendor=1"}


class Spans(InMemorySpanExporter):
    def paths(self) -> set[str]:
        """Return each finished span as `root > … > span`, where a node's is `name@node`."""
        spans = {span.context.span_id: span for span in self.get_finished_spans()}

        def describe(span: ReadableSpan) -> str:
            name = "@".join(filter(None, [span.name, span.attributes.get("dynamo.node")]))
            parent = span.parent and spans.get(span.parent.span_id)
            return f"{describe(parent)} > {name}" if parent else name

        return set(map(describe, spans.values()))

    async def wait_for(self, *paths: str) -> None:
        """Wait for spans; the last replica may finish after the client."""
        try:
            await until(lambda: self.paths() >= set(paths), f"the spans {paths}")
        finally:
            print(*sorted(self.paths()), sep="\n")

    def coordinator(self, name: str) -> str:
        """Return the node that a client's request reached first."""
        (span,) = [s for s in self.get_finished_spans() if s.kind is trace.SpanKind.CLIENT]
        assert span.name == name
        return span.events[0].attributes["dynamo.node"]


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Spans]:
    """Replace the global provider, which the API allows to be set only once per process."""
    provider, exporter = TracerProvider(), Spans()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    delay_failover(monkeypatch)  # A second coordinator would add spans.
    yield exporter
    provider.shutdown()


def cluster_of(*is_traced: bool, secure: bool = False) -> LocalCluster:
    config = builtin(len(is_traced))
    nodes = [replace(node, tracing=on) for node, on in zip(config.nodes, is_traced, strict=True)]
    config = replace(config, nodes=tuple(nodes), partitions=16, timing=PRESETS["lan"])
    return LocalCluster(config=config, secure=secure)


def application_span() -> object:
    return trace.get_tracer("test").start_as_current_span("app")


async def test_one_trace_spans_client_coordinator_and_replicas(spans: Spans) -> None:
    async with (
        cluster_of(True, True, True) as cluster,
        connect(cluster.seeds, **OPTIONS) as db,
        connect(cluster.seeds, reads="server", **OPTIONS) as coordinated,
    ):
        cart, ledger = db.table("cart"), db.strong("ledger")
        for name, replica_spans, operate in [
            ("Put", ["ReplicaPut"], lambda: cart.put("canary-key", "canary-value", w=3)),
            ("Get", ["ReplicaGet"], lambda: coordinated.table("cart").get("canary-key", r=3)),
            ("Query", ["ReplicaQuery"], lambda: anext(cart.query("canary-key", r=3))),
            ("BatchPut", ["ReplicaPuts"], lambda: cart.batch_put([("canary", 1)], w=3)),
            ("StrongPut", ["PrepareRequest", "AcceptRequest"], lambda: ledger.put("canary", 1)),
        ]:
            spans.clear()
            with application_span():
                await operate()
            first = spans.coordinator(name)
            top, others = f"app > {name} > {name}@{first}", set(cluster.names) - {first}
            await spans.wait_for(*(f"{top} > {s}@{n}" for s in replica_spans for n in others))
            recorded = spans.get_finished_spans()
            assert len({span.context.trace_id for span in recorded}) == 1
            assert "canary" not in "".join(span.to_json() for span in recorded)
            assert {"cart", "ledger"} & {s.attributes.get("db.collection.name") for s in recorded}

        def read_blocking() -> None:
            with sync.connect(cluster.seeds, **OPTIONS) as blocking, application_span():
                blocking.table("cart").get("canary-key", r=3)

        await asyncio.to_thread(read_blocking)
        await spans.wait_for(*(f"app > Get > ReplicaGet@{name}" for name in cluster.names))


async def test_each_write_of_a_strong_batch_has_both_phases_in_its_trace(spans: Spans) -> None:
    async with cluster_of(True, True, True) as cluster, connect(cluster.seeds, **OPTIONS) as db:
        with application_span():
            await db.strong("ledger").batch_put([(f"k{number}", 1) for number in range(12)])
    for phase in "PrepareRequest", "AcceptRequest":
        parents = {span.parent.span_id for span in spans.get_finished_spans() if span.name == phase}
        assert len(parents) == 12


async def test_a_batched_strong_read_is_traced(spans: Spans) -> None:
    async with cluster_of(True) as cluster, connect(cluster.seeds, **OPTIONS) as db:
        table = db.transactions.table(await db.transactions.create_table("items"))
        await table.get("a")
        with application_span() as app:
            await table.batch_get(["a", "b", "c"])
    reads = [
        span
        for span in spans.get_finished_spans()
        if span.context.trace_id == app.context.trace_id
        and span.attributes.get("db.collection.name") == "tx.items"
    ]
    assert {span.name for span in reads} == {"RegisterGets"}


async def test_a_node_without_tracing_is_sent_no_context(spans: Spans) -> None:
    async with cluster_of(True, False, True) as cluster, connect(cluster.seeds, **OPTIONS) as db:
        links = [set(cluster.node(name).links().values()) for name in cluster.names]
        for key in "abcdefgh":
            await db.table("cart").put(key, 1, w=3)
            assert (await db.table("cart").get(key, r=3)).value == 1
        assert all(link.is_open for each in links for link in each)
    nodes = {span.attributes.get("dynamo.node") for span in spans.get_finished_spans()}
    assert nodes == {None, "n1", "n3"}


async def test_nothing_is_recorded_unless_asked_and_sampled(spans: Spans) -> None:
    async with cluster_of(True) as cluster:
        async with connect(cluster.seeds, **{**OPTIONS, "tracing": False}) as db:
            await db.table("cart").put("a", 1)
        async with connect(cluster.seeds, **OPTIONS) as db:
            with TracerProvider(ALWAYS_OFF).get_tracer("test").start_as_current_span("app"):
                await db.table("cart").put("a", 1)
            await db.status()
    assert spans.paths() == set()


async def test_a_denial_is_an_error_without_its_text(spans: Spans) -> None:
    async with cluster_of(True, secure=True) as cluster:
        async with connect(cluster.seeds, tls=cluster.tls, **OPTIONS) as db:
            await db.security.create_user("eve")
        async with connect(cluster.seeds, tls=cluster.client_tls("eve"), **OPTIONS) as db:
            with pytest.raises(PermissionDenied):
                await db.table("cart").put("a", 1)
    assert spans.paths() == {"Put", "Put > Put@n1"}
    for span in spans.get_finished_spans():
        assert (span.status.is_ok, span.status.description) == (False, None)
        assert span.attributes["error.type"] == "permission_denied"


async def test_grpc_continues_the_callers_trace(spans: Spans) -> None:
    async with (
        cluster_of(True, True) as cluster,
        run_servers(cluster.node("n1"), me := cluster.config.node("n1")),
        grpc.aio.insecure_channel(me.place(me.grpc_port)) as channel,
    ):
        put = kv_pb2_grpc.KVStub(channel).Put
        request = kv_pb2.PutRequest(table="cart", key=b"k", value=b"v")
        await put(request, metadata=list(PARENT.items()), timeout=15)
        method = f"{kv_pb2.DESCRIPTOR.package}.KV/Put@n1"
        await spans.wait_for(f"{method} > Put@n1 > ReplicaPut@n2")
        for span in spans.get_finished_spans():
            assert f"{span.context.trace_id:x}" == TRACE_ID
            assert span.context.trace_state["vendor"] == "1"
        spans.clear()
        with pytest.raises(grpc.aio.AioRpcError):
            await put(kv_pb2.PutRequest(table="canary"), metadata=[("traceparent", "x")])
        (failed,) = spans.get_finished_spans()
        assert (failed.parent, failed.status.is_ok) == (None, False)
        assert "canary" not in failed.to_json()


@asynccontextmanager
async def raw_link(cluster: LocalCluster) -> AsyncIterator[object]:
    callbacks = Callbacks(lambda _: Hello("client", "test", b""), *[lambda *_: None] * 3)
    async with LinkSet(callbacks) as links:
        yield await links.dial("127.0.0.1", cluster.config.nodes[0].port)


async def test_an_envelope_cannot_smuggle_a_message(spans: Spans) -> None:
    assert TRACED not in SPECS
    async with cluster_of(True) as cluster:
        for envelope in [
            (TRACED,),
            (TRACED, None, (GET, 1)),
            (TRACED, PARENT, (GET, 1)),
            (TRACED, PARENT, (STATUS_REQUEST, 1)),
            (TRACED, PARENT, (TRACED, PARENT, (GET, 1))),
            (TRACED, PARENT, (REPLICA_PUT, 1, bytes(8), b"", b"")),
        ]:
            async with raw_link(cluster) as link:
                link.send(envelope)
                await until(lambda: not link.is_open, "the node closes the link")
        await spans.wait_for("Get@n1", "ReplicaPut@n1")
        assert not cluster.node("n1").failed.done()


async def test_open_spans_are_bounded(spans: Spans, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracing, "OPEN_SPANS_MAX", 2)
    async with cluster_of(True, True) as cluster, raw_link(cluster) as link:
        for id in range(5):  # Each waits for n2 until the whole frame is handled.
            link.send((TRACED, PARENT, (GET, id, 15_000, 0, 1, b"k", b"", 2, False, False)))

        def errors() -> list[object]:
            gets = [span for span in spans.get_finished_spans() if span.name == "Get"]
            return [span.attributes.get("error.type") for span in gets]

        await until(lambda: len(errors()) == 5, "every span ends")
        assert errors() == ["unanswered"] * 3 + [None] * 2


@pytest.mark.integration
async def test_a_node_exports_over_otlp(spans: Spans, tmp_path: Path) -> None:
    exports: list[ExportTraceServiceRequest] = []

    async def collect(request: web.BaseRequest) -> web.Response:
        exports.append(ExportTraceServiceRequest.FromString(await request.read()))
        return web.Response()

    collector = await asyncio.get_running_loop().create_server(web.Server(collect), "127.0.0.1")
    endpoint = f"http://127.0.0.1:{collector.sockets[0].getsockname()[1]}"
    config = builtin(1, str(tmp_path), free_port(1))
    config = replace(config, nodes=(replace(config.nodes[0], tracing=True),))
    (file := tmp_path / "cluster.yml").write_text(render(config))
    variables = ("no_proxy=*", f"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT={endpoint}/v1/traces")
    options = ("--config", str(file), "--name", "n1", "--bootstrap")
    node = Program("env", *variables, *NODE_COMMAND, "run", *options)
    try:
        await until(lambda: '"serving"' in node.all_output(), "the node serves")
        async with connect(config.nodes[0].seed, **OPTIONS) as db:
            await db.table("cart").put("a", 1)
    finally:
        status = await node.stop(30)  # The node exports what is left as it exits.
        collector.close()
    assert status == 0, node.all_output()
    ((resource,),) = [export.resource_spans for export in exports]
    (span,), (parent,) = resource.scope_spans[0].spans, spans.get_finished_spans()
    assert (span.name, int.from_bytes(span.parent_span_id)) == ("Put", parent.context.span_id)
    assert "dynamo-node" in str(resource.resource)


@pytest.mark.integration
async def test_opentelemetry_is_not_imported_without_tracing() -> None:
    code = "import sys, dynamo_client.sync, dynamo_node.runtime.daemon, dynamo_node.runtime.run\n"
    program = Program(sys.executable, "-c", code + "sys.exit('opentelemetry' in sys.modules)")
    assert await program.ended() == 0, program.all_output()
