"""The public interface is a superset of the last release's."""

import json
import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
from describe_commands import describe_commands
from describe_http import describe_http
from describe_protos import describe_protos, load_protos
from describe_python import describe_names, describe_signature
from interface_facts import assert_compatible, find_breaks

pytestmark = pytest.mark.recorded("names.txt")

WITHDRAWN = {"ExpiryExtended", "may_hide"}
"""The names that no user docs showed, or that the changelog withdraws with an upgrade step."""


def is_kept(name: str) -> bool:
    return WITHDRAWN.isdisjoint(name.partition(":")[2].split("."))


def test_python_names_and_signatures(release: Path) -> None:
    names = [each for each in (release / "names.txt").read_text().split() if is_kept(each)]
    released = json.loads((release / "python.json").read_text())
    released = {name: facts for name, facts in released.items() if is_kept(name)}
    for name, facts in released.items():
        # These methods forwarded **options, so they accepted exactly the asyncio method's keywords.
        if name.startswith("dynamo_client.sync:StrongTable.") and "variadic keyword" in facts:
            facts.remove("variadic keyword")
            facts += [fact for fact in released[name.replace(".sync:", ":")] if fact != "async"]
        # Python 3.11 reported the signature of `Enum(value, names, ...)`, which creates a class,
        # for every enum. An enum with members refuses that call.
        if "boundary=" in facts:
            facts[:] = [fact for fact in facts if fact.startswith("extends")]
    # The floor rises with each release.
    hello = released["dynamo.wire:Hello"]
    hello[:] = [fact for fact in hello if not re.fullmatch(r"version_min=\d+", fact)]
    assert find_breaks(released, describe_names(names)) == []


@pytest.mark.slow
def test_commands_and_flags(release: Path) -> None:
    assert_compatible(release / "commands.json", describe_commands())


def test_rpcs_and_fields(release: Path) -> None:
    assert_compatible(release / "protos.json", describe_protos())


@pytest.mark.slow
def test_rest_routes_and_graphql(release: Path) -> None:
    assert_compatible(release / "http.json", describe_http())


def test_install_extras(release: Path) -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    assert set((release / "extras.txt").read_text().split()) <= set(
        project["optional-dependencies"]
    )


def test_protos_have_go_packages_and_keep_their_java_names() -> None:
    for file in load_protos():
        options = file.options
        assert options.go_package == f"dynamo-kv/{file.package.replace('.', '')}"
        assert options.java_package == file.package
        assert not options.java_multiple_files
        outer_class = options.java_outer_classname.removesuffix("OuterClass")
        assert outer_class == Path(file.name).stem.title()


@pytest.mark.parametrize(
    ("changed", "is_compatible"),
    [
        (lambda key, r=2, extra=None: None, True),
        (lambda key="", r=2: None, True),
        (lambda key: None, False),
        (lambda name, r=2: None, False),
        (lambda key, r=1: None, False),
        (lambda key, *, r=2: None, False),
        (lambda key, extra=None, r=2: None, False),
        (lambda key, r=2, *, extra: None, False),
    ],
)
def test_signature_changes_are_classified(changed: Any, is_compatible: bool) -> None:
    released = {"get": describe_signature(lambda key, r=2: None)}
    assert (find_breaks(released, {"get": describe_signature(changed)}) == []) == is_compatible


def test_a_removed_name_is_a_break() -> None:
    assert find_breaks({"old": []}, {"new": []}) == ["old: removed"]
