"""The servicer of `dynamo.v1.Pipeline`; pipeline.proto documents its method."""

from collections.abc import AsyncIterator

from dynamo.coordination.admission import overloaded
from dynamo_node.api.errors import to_error
from dynamo_node.api.grpc.calls import Context, bidirectional
from dynamo_node.api.grpc.kv import KvServicer
from dynamo_node.api.grpc.pipeline.executor import StepExecutor
from dynamo_node.api.grpc.pipeline.stream import PipelineStream
from dynamo_node.api.grpc.strong import StrongServicer
from dynamo_protos import pipeline_pb2_grpc
from dynamo_protos.pipeline_pb2 import PipelineRequest

STREAMS_MAX = 192
"""Open streams; more are rejected as overloaded. Raising it: fewer call slots for unary calls."""


class PipelineServicer(pipeline_pb2_grpc.PipelineServicer):
    """Admits streams."""

    def __init__(self, kv: KvServicer, strong: StrongServicer) -> None:
        self.api = kv.api
        self._executor = StepExecutor(kv, strong)
        self._streams = 0

    @bidirectional
    async def Execute(self, requests: AsyncIterator[PipelineRequest], context: Context) -> None:
        """Run batches of operations until the client half-closes or the node stops."""
        self.api.check_accepting()
        if self._streams >= STREAMS_MAX:
            raise to_error(overloaded(f"the node has {STREAMS_MAX} pipelined streams"))
        self._streams += 1
        try:
            await PipelineStream(self.api, self._executor, context).serve(requests)
        finally:
            self._streams -= 1
