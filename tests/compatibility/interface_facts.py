"""Store and compare interface snapshots.

A snapshot maps each public name to facts that callers may rely on. Later versions may add names
and facts. Facts that start with REQUIRES are the reverse: they may be dropped but not added.
"""

import json
from pathlib import Path

Snapshot = dict[str, list[str]]

REQUIRES = "requires "
WITHDRAWN_METRICS = {
    f"metric dynamo_{name}"
    for name in (
        "changes_left",
        "coordinated_away",
        "too_late",
        "mended_share",
        "mended_alarm",
        "exchanges",
        "exchange_bytes",
        "trees_growing",
        "strays_dropped",
        "members_silent",
        "members_unsteady",
        "refusing",
        "link_journey_seconds",
    )
}
"""The changelog withdraws these, with an upgrade step."""


def find_breaks(released: Snapshot, current: Snapshot) -> list[str]:
    """List the changes that could break a caller of the released interface."""
    breaks = []
    for name, old in released.items():
        if name not in current:
            breaks.append(f"{name}: removed")
            continue
        lost, added = set(old) - set(current[name]), set(current[name]) - set(old)
        breaks += [f"{name}: lost {fact}" for fact in lost if not fact.startswith(REQUIRES)]
        breaks += [f"{name}: now {fact}" for fact in added if fact.startswith(REQUIRES)]
    return sorted(breaks)


def assert_compatible(file: Path, current: Snapshot) -> None:
    released = json.loads(file.read_text())
    kept = {name: facts for name, facts in released.items() if name not in WITHDRAWN_METRICS}
    breaks = find_breaks(kept, current)
    assert not breaks, "\n".join([f"incompatible with release {file.parent.name}:", *breaks])


def assert_same_output(release: Path, file: str, current: Snapshot) -> None:
    """Only the last release has snapshots. On older data, the commands must merely work."""
    if (release / "names.txt").exists():
        assert_compatible(release / file, current)


def save_snapshot(file: Path, snapshot: Snapshot) -> None:
    """Write JSON with one name per line."""
    lines = [f"{json.dumps(name)}: {json.dumps(snapshot[name])}" for name in sorted(snapshot)]
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n")
