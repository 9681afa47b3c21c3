"""requirements.lock pins what every extra requires, at versions that satisfy it.

A package enters the lock only by resolving it together with the others, so a pinned requirement
is one that installs. The requirements of installed packages are checked too.
"""

import tomllib
from collections.abc import Iterable, Iterator
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = PYPROJECT["project"]
LOCKED = {
    canonicalize_name(name): version
    for line in (ROOT / "requirements.lock").read_text().split()
    for name, version in [line.split("==")]
}
PLATFORM = {"python_version": "3.15", "python_full_version": "3.15.0", "sys_platform": "linux"}


def find_gaps(requirements: Iterable[str], locked: dict[str, str]) -> Iterator[str]:
    pending, seen = [(line, "") for line in requirements], set()
    while pending:
        line, extra = pending.pop()
        need = Requirement(line)
        name = canonicalize_name(need.name)
        if name == PROJECT["name"] or (
            need.marker and not need.marker.evaluate({**PLATFORM, "extra": extra})
        ):
            continue
        if name not in locked or not need.specifier.contains(locked[name], prereleases=True):
            yield f"{line}: the lock has {locked.get(name, 'no version')}"
            continue
        for each in {(name, each) for each in ("", *need.extras)} - seen:
            seen.add(each)
            pending += [(line, each[1]) for line in list_requirements(name, locked[name])]


def list_requirements(name: str, version: str) -> list[str]:
    """Return none unless this version is installed."""
    found = next(iter(metadata.distributions(name=name)), None)
    return found.requires or [] if found and found.version == version else []


@pytest.mark.slow
def test_the_lock_covers_every_extra():
    extras = [*PROJECT["optional-dependencies"].values(), *PYPROJECT["dependency-groups"].values()]
    required = [*PROJECT["dependencies"], *(line for extra in extras for line in extra)]
    assert list(find_gaps(required, LOCKED)) == []


def test_missing_and_conflicting_pins_are_found():
    assert list(find_gaps(["aiobotocore>=2"], LOCKED)) == [
        "aiobotocore>=2: the lock has no version"
    ]
    # The installed versions may differ from the lock's, as after `pip install -e '.[dev]'`.
    installed = {name: metadata.version(name) for name in ("boto3", "jmespath", "s3transfer")}
    locked = {**LOCKED, **installed, "botocore": "1.0"}
    gaps = list(find_gaps(["boto3"], locked))
    assert gaps
    assert all(gap.startswith("botocore") for gap in gaps)
