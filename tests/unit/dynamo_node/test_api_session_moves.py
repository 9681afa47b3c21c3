"""The gRPC API's sessions follow a table that leaves the node's region during a request."""

from dataclasses import replace
from typing import Any

import pytest
from timing.virtual_loop import run_virtually

from dynamo.errors import QuorumNotReached
from dynamo.messages.kv import GET, GET_RESPONSE, PUT_RESPONSE, GetResponse, PutResponse
from dynamo.model.effective_tables import place_table
from dynamo.model.table_config import TableConfig
from dynamo.model.types import TableId
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, WriteOptions

SLOTS = {"eu": 0, "us": 1}
CART = TableConfig("cart", TableId(1), regions=(("eu", 3), ("us", 3)))
IN_US = place_table(None, CART, SLOTS, "us")
LEAVING_US = place_table(CART, replace(CART, regions=(("eu", 3),)), SLOTS, "us")


class MovingNode:
    """A node and its status. The first get moves the table to a region that has an old value."""

    table = IN_US

    async def call(self, message: Any, deadline_ms: int) -> Any:
        if message.kind != GET:
            return PutResponse(PUT_RESPONSE, 0, b"", 0)  # without a context, reads need a quorum
        self.table = LEAVING_US
        return GetResponse(GET_RESPONSE, 0, (b"old",), b"", 0)

    def table_by_name(self, name: str) -> TableConfig:
        return self.table

    def has_arrived(self, here: int, origin: int, wall_ms: int) -> bool:
        return False

    def get_rewound_ms(self, table: int) -> int:
        return 0


def test_a_get_does_not_trust_the_quorum_of_the_new_region() -> None:
    async def write_and_read() -> None:
        node = MovingNode()
        api = ApiService(node, OperationIds(1, 500, lambda: 1000), 1, status=node)
        session = api.open_session(b"")
        await api.put("cart", ItemWrite(b"k", b"", b"new"), WriteOptions(session=session), 1000)
        options = ReadOptions(session=api.open_session(session.token()))
        await api.get(IN_US, b"k", b"", options, 1000)

    with pytest.raises(QuorumNotReached):
        run_virtually(write_and_read())
