"""Messages for `dynamo doctor` and the console (dynamo.operations.health). Protocol 10."""

from typing import Any, NamedTuple

from dynamo.messages.permissions import ANY_USER
from dynamo.messages.registry import declare


class DiagnosticsRequest(NamedTuple):
    """Request facts about the node's process, and its latest `samples` of traffic."""

    kind: int
    id: int
    samples: int
    with_delays: bool
    """Also return the histograms from which quorum latencies are predicted."""


DIAGNOSTICS_REQUEST = declare(
    DiagnosticsRequest, 225, check=lambda raw: raw[2] >= 0, from_clients=True, permission=ANY_USER
)


class DiagnosticsResponse(NamedTuple):
    """The fields of a `dynamo.operations.health.reports.Diagnostics`. It holds no user data."""

    kind: int
    id: int
    report: dict[str, Any]


DIAGNOSTICS_RESPONSE = declare(DiagnosticsResponse, 226)


class RegionalStatusRequest(NamedTuple):
    """A StatusRequest from `region`. The response names hot keys of the tables that it stores."""

    kind: int
    id: int
    region: str


REGIONAL_STATUS_REQUEST = declare(
    RegionalStatusRequest, 253, from_clients=True, permission=ANY_USER
)
