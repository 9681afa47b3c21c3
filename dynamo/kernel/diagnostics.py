"""Serves facts that only the runtime knows, such as process limits, to clients."""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler
from dynamo.messages.diagnostics import (
    DIAGNOSTICS_RESPONSE,
    LOAD_RESPONSE,
    ConfigureLog,
    DiagnosticsRequest,
    DiagnosticsResponse,
    LoadRequest,
    LoadResponse,
)
from dynamo.messages.events import Effect, Send, Source
from dynamo.model.types import Instant


class DiagnosticsService(Component):
    """Outlives epochs. The runtime sets the callbacks."""

    describe: Callable[[DiagnosticsRequest], dict[str, Any]]
    describe_load: Callable[[Source, LoadRequest], dict[str, Any]]
    configure_log: Callable[[ConfigureLog], dict[str, Any]]

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            DiagnosticsRequest: self._respond,
            LoadRequest: self._send_load,
            ConfigureLog: self._configure_log,
        }

    def _respond(self, source: Source, message: DiagnosticsRequest, now: Instant) -> list[Effect]:
        report = self.describe(message)
        return [Send(source, DiagnosticsResponse(DIAGNOSTICS_RESPONSE, message.id, report))]

    def _send_load(self, source: Source, message: LoadRequest, now: Instant) -> list[Effect]:
        report = self.describe_load(source, message)
        return [Send(source, LoadResponse(LOAD_RESPONSE, message.id, report))]

    def _configure_log(self, source: Source, message: ConfigureLog, now: Instant) -> list[Effect]:
        return [Send(source, LoadResponse(LOAD_RESPONSE, message.id, self.configure_log(message)))]
