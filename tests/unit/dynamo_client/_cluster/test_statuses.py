"""The typed view of `Database.status`."""

from typing import Any

import pytest

from dynamo.errors import ProtocolViolation
from dynamo.protocol import PROTOCOL_MIN
from dynamo_client._cluster.statuses import find_active_protocol, parse_statuses

DOWN = {"state": "unreachable", "reason": "connection refused"}
FIRST_RELEASE = {"state": "serving"}


def report(active: int) -> dict[str, Any]:
    return {"state": "serving", "protocol": {"active": active, "supported": 12}, "hints": "new"}


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([], 0),
        ([DOWN], 0),
        ([DOWN, FIRST_RELEASE], PROTOCOL_MIN),
        ([report(10), DOWN, report(11)], 11),
    ],
)
def test_the_active_protocol_is_the_highest_reported(nodes: list[Any], expected: int) -> None:
    assert find_active_protocol({f"n{at}": node for at, node in enumerate(nodes)}) == expected


def test_an_unreadable_status_is_not_taken_for_a_default() -> None:
    with pytest.raises(ProtocolViolation, match="n1"):
        parse_statuses({"nodes": {"n1": report(11)}})
