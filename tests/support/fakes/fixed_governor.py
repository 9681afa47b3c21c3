"""Governors and jobs whose decisions a test makes."""

from dynamo.pacing import Governor, Job, Pace


class FixedGovernor(Governor):
    """Has clients, and keeps its share."""

    def __init__(self, share: float = 1.0) -> None:
        super().__init__()
        self.share, self.has_clients = share, True

    def refresh(self, now_ms: float) -> None:
        pass


class CountedJob(Job):
    """Beside clients. Its step ends after `checks` calls of `has_time`, until that is set again."""

    def __init__(self, share: float = 1.0, checks: float = float("inf")) -> None:
        super().__init__(FixedGovernor(share), Pace())
        self.checks = checks

    def has_time(self) -> bool:
        self.checks -= 1
        return self.checks >= 0
