"""Serves facts that only the runtime knows, such as process limits, to clients."""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler
from dynamo.messages.diagnostics import (
    DIAGNOSTICS_RESPONSE,
    DiagnosticsRequest,
    DiagnosticsResponse,
)
from dynamo.messages.events import Effect, Send, Source
from dynamo.model.types import Instant


class DiagnosticsService(Component):
    """Outlives epochs. The runtime sets `describe`; without one the report is empty."""

    def __init__(self) -> None:
        self.describe: Callable[[DiagnosticsRequest], dict[str, Any]] = lambda _: {}

    def handlers(self) -> dict[type[Any], Handler]:
        return {DiagnosticsRequest: self._respond}

    def _respond(self, source: Source, message: DiagnosticsRequest, now: Instant) -> list[Effect]:
        report = self.describe(message)
        return [Send(source, DiagnosticsResponse(DIAGNOSTICS_RESPONSE, message.id, report))]
