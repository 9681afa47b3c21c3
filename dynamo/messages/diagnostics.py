"""Messages for `dynamo doctor`, `load` and `log`, and the console."""

from typing import Any, NamedTuple

from dynamo.messages.permissions import ANY_USER, CLUSTER_ADMIN
from dynamo.messages.registry import declare
from dynamo.model.load import LOG_LEVELS, WINDOW_S_MAX, WINDOW_S_MIN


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
    """The fields of a `dynamo.toolkit.health.reports.Diagnostics`. It holds no user data."""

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


class LoadRequest(NamedTuple):
    """Request the load of the last `seconds`, as far as the sender may see it."""

    kind: int
    id: int
    seconds: int
    table_name: str
    """A stored table's name; empty for all."""
    region: str
    """The sender's. Keys are named if it stores their table; without one, if all regions do."""
    recounts: bool
    """Whether to start counting the tables' items again."""


LOAD_REQUEST = declare(
    LoadRequest,
    370,
    check=lambda raw: WINDOW_S_MIN <= raw[2] <= WINDOW_S_MAX,
    from_clients=True,
    permission=ANY_USER,
)


class LoadResponse(NamedTuple):
    """The fields of a `dynamo.model.load.MemberLoad`."""

    kind: int
    id: int
    report: dict[str, Any]


LOAD_RESPONSE = declare(LoadResponse, 371)


class ConfigureLog(NamedTuple):
    """Change a process's logging until it restarts; returns a LoadResponse."""

    kind: int
    id: int
    level: str
    slow_ms: int
    """The duration from which a request is slow. An empty `level` and 0 change nothing."""


CONFIGURE_LOG = declare(
    ConfigureLog,
    372,
    check=lambda raw: raw[2] in ("", *LOG_LEVELS) and raw[3] >= 0,
    from_clients=True,
    permission=CLUSTER_ADMIN,
    expires=True,
)
