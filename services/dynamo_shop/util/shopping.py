"""Marks the calls that browsing and carts cause, which do not wait for a silent quorum."""

from contextvars import ContextVar

from dynamo_shop.util.deadline import loop_time_s

IS_SHOPPING = ContextVar("is_shopping", default=False)
SHOPPING_HEADER = "shop-shopping"
SILENCE_HEADER = "shop-quorum-silent"
LATE_S = 0.1
"""When a request or a read starts a check of the quorum. Lowering it costs a busy store more
reads."""
REPORT_LIFETIME_S = 1.0
"""A report expires because a task that a request starts inherits it, and may run much longer."""


class SilenceReport:
    """Another process's finding that the quorum is silent, shared by the tasks of one request."""

    def __init__(self, is_confirmed: bool = False) -> None:
        self.until_s = 0.0
        if is_confirmed:
            self.confirm()

    def confirm(self) -> None:
        self.until_s = loop_time_s() + REPORT_LIFETIME_S


SILENCE_REPORT = ContextVar[SilenceReport | None]("silence_report", default=None)


def is_silence_reported() -> bool:
    report = SILENCE_REPORT.get()
    return report is not None and loop_time_s() < report.until_s
