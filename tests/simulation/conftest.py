"""Print the fault and operation totals of `test_seeds`, and outdated seeds, after the test run."""

from collections import Counter
from typing import Any


def pytest_terminal_summary(terminalreporter: Any) -> None:
    totals: dict[str, Counter[str]] = {}
    for report in terminalreporter.stats.get("passed", []):
        for name, counts in getattr(report, "user_properties", []):
            if name.startswith("simulated "):
                totals.setdefault(name, Counter()).update(counts)
            elif name == "advice":
                terminalreporter.write_line(counts)
    for name, total in sorted(totals.items()):
        counted = ", ".join(f"{what} {total[what]:,}" for what in sorted(total))
        terminalreporter.write_line(f"{name}: {counted}")
