"""Ends a run with the tests that exceed their CPU budget, and a command for each failure.

The budgets are advice, and never fail a test. Work that a module's tests share is not counted.
"""

import os
import shlex
import sys
import time

import pytest

BUDGETS_S = {"long": 60.0, "integration": 20.0, "slow": 5.0, "quick": 0.25}
"""A test has the budget of the first of these markers that it has. Without any, it is quick."""
LISTED_MAX = 15
_STARTED_S = pytest.StashKey[float]()


def read_cpu_s():
    """Return the CPU time of this process, and of the processes that it has seen exit."""
    times, forks = os.times(), sys.modules.get("dynamo_bench.harness.forks")
    forks_s = forks.Fork.ended_cpu_s if forks else 0
    return time.process_time() + times.children_user + times.children_system + forks_s


class StageReport:
    def __init__(self):
        self._shared_s = 0.0
        self._over_budget = []

    def _read_own_cpu_s(self):
        return read_cpu_s() - self._shared_s

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef, request):
        """Finalizers run last first, so these two enclose the fixture's own."""
        if fixturedef.scope == "function":
            return (yield)
        own_s = self._read_own_cpu_s()

        def begin():
            nonlocal own_s
            own_s = self._read_own_cpu_s()

        def end():
            self._shared_s = read_cpu_s() - own_s

        request.addfinalizer(end)
        try:
            return (yield)
        finally:
            end()
            request.addfinalizer(begin)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        item.stash[_STARTED_S] = self._read_own_cpu_s()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item, call):
        if call.when == "teardown" and _STARTED_S in item.stash:
            marker = next(filter(item.get_closest_marker, BUDGETS_S), "quick")
            cpu_s = round(self._read_own_cpu_s() - item.stash[_STARTED_S], 2)
            item.user_properties += [("marker", marker), ("cpu_s", cpu_s)]

    def pytest_runtest_logreport(self, report):
        facts = dict(report.user_properties)
        if "cpu_s" in facts and facts["cpu_s"] > BUDGETS_S[facts["marker"]]:
            self._over_budget.append((facts["cpu_s"], facts["marker"], report.nodeid))

    def pytest_terminal_summary(self, terminalreporter):
        if self._over_budget:
            terminalreporter.section(f"tests over their CPU budget: {len(self._over_budget)}")
        for cpu_s, marker, test in sorted(self._over_budget, reverse=True)[:LISTED_MAX]:
            terminalreporter.line(f"{cpu_s:6.2f} s ({marker}: {BUDGETS_S[marker]:g} s) {test}")
        failures = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
        if failures:
            terminalreporter.section("to repeat a failure")
        command = [os.path.relpath(sys.executable), "-m", "pytest"]
        if os.getenv("DYNAMO_COMPILED"):
            variables = "DYNAMO_COMPILED=1", f"PYTHONPATH={os.getenv('PYTHONPATH', '')}"
            command = [
                "env",
                *variables,
                command[0],
                "-P",
                *command[1:],
                "-o",
                "pythonpath=tests/support",
            ]
        for test in dict.fromkeys(report.nodeid for report in failures):
            terminalreporter.line(shlex.join([*command, test]))


def pytest_configure(config):
    config.pluginmanager.register(StageReport())
