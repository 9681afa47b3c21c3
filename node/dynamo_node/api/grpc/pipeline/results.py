"""Build the response to one pipelined request."""

from typing import Any

from dynamo.errors import DynamoError, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo_node.api.grpc.errors import render_operation_error
from dynamo_node.api.grpc.pipeline.ordering import READS
from dynamo_node.api.service import StoredItem, WriteReceipt
from dynamo_protos.pipeline_pb2 import PipelineRequest, PipelineResponse
from dynamo_protos.strong_pb2 import StrongTouchRequest

_ITEM_FIELDS = {"touch": "item", "strong_touch": "there"}
"""The field of a touch's response that `return_item` sets."""


class Results:
    """Takes results in any order.

    The size limit hides the result of no applied write except a touch, which is safe to repeat.
    """

    def __init__(self, request: PipelineRequest) -> None:
        self.response = PipelineResponse(id=request.id)
        add = self.response.results.add
        self._results = [add() for _ in range(len(request.operations))]
        self._free_bytes = BATCH_BYTES_MAX

    def set_item(self, index: int, item: StoredItem) -> None:
        """Record a read of a table without CRDTs. Raises ValueTooLarge."""
        payloads, context, expires_ms, is_partial = item
        self._charge(sum(map(len, payloads)) + len(context))
        result = self._results[index].get
        result.context = context
        if is_partial:
            result.partial = True
        if payloads:
            result.found, result.expires_ms = True, expires_ms
            result.values.extend(payloads)

    def set_receipt(self, index: int, kind: str, receipt: WriteReceipt) -> None:
        """Record an acknowledged put or delete."""
        result = getattr(self._results[index], kind)
        result.context, result.operation_id = receipt

    def set_response(self, index: int, kind: str, response: Any) -> None:
        """Record the response of a unary handler. Raises ValueTooLarge."""
        has_item = kind in _ITEM_FIELDS and response.HasField(_ITEM_FIELDS[kind])
        has_ids = kind == "touch" and response.confirmation
        if has_item or has_ids or kind in READS or not getattr(response, "applied", True):
            self._charge(response.ByteSize())
        result = getattr(self._results[index], kind)
        result.SetInParent()
        result.MergeFrom(response)

    def set_error(self, index: int, request: Any, error: DynamoError) -> None:
        """Record a failure. A touch may have been applied before it, so it reports no outcome."""
        is_touch = isinstance(request, StrongTouchRequest)
        operation_id = None if is_touch else getattr(request, "operation_id", None)
        self._results[index].error.CopyFrom(render_operation_error(error, operation_id))

    def _charge(self, size: int) -> None:
        if size > self._free_bytes:
            raise ValueTooLarge(
                f"the response would exceed {BATCH_BYTES_MAX} bytes; send this operation alone"
            )
        self._free_bytes -= size
