"""With FAIL_ON_SKIP=1, a test fails if it is skipped for something that the machine lacks."""

import os

import pytest

INAPPLICABLE = ("this engine has no checkpoints", "compiled modules cannot be patched")
"""The reasons that hold on every machine. Such a test runs with another engine or build."""


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped and os.getenv("FAIL_ON_SKIP") and not hasattr(report, "wasxfail"):
        *_, reason = report.longrepr
        if not reason.endswith(INAPPLICABLE):
            report.outcome, report.longrepr = "failed", f"{reason} (FAIL_ON_SKIP forbids this)"
    return report
