"""Describe the commands, arguments and flags of the console scripts."""

from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest
import typer
from interface_facts import REQUIRES, Snapshot

PACKAGES = {
    "dynamo": "dynamo_client",
    "dynamo-node": "dynamo_node",
    "dynamo-shop": "dynamo_shop",
    "dynamo-bench": "dynamo_bench",
    "dynamo-ddb": "dynamo_ddb",
}


def load_app(script: str) -> typer.Typer:
    """Return the application that the script's `main` runs, wherever it is defined."""
    apps = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.Typer, "__call__", lambda app, **_: apps.append(app))
        with pytest.raises(SystemExit):
            import_module(f"{PACKAGES[script]}.cli").main([])
    # The shop caches the parser that it builds from its application, and calls that instead.
    return apps[0] if apps else import_module(f"{PACKAGES[script]}.cli.commands").app


def describe_commands() -> Snapshot:
    snapshot: Snapshot = {}
    for script in PACKAGES:
        snapshot.update(_describe(script, typer.main.get_command(load_app(script))))
    return snapshot


def _describe(path: str, command: Any) -> Iterator[tuple[str, list[str]]]:
    required = []
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    for parameter in command.params:
        if parameter in arguments:
            names = [f"<{arguments.index(parameter) + 1}>"]
        else:
            names = [*parameter.opts, *parameter.secondary_opts]
        if parameter.required:
            required.append(REQUIRES + names[0])
        for name in names:
            yield f"{path} {name}", _describe_parameter(parameter)
    yield path, required
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from _describe(f"{path} {name}", subcommand)


def _describe_parameter(parameter: Any) -> list[str]:
    facts = ["flag" if getattr(parameter, "is_flag", False) else "value"]
    if parameter.multiple or parameter.nargs == -1:
        facts.append("repeatable")
    if parameter.envvar:
        facts.append(f"environment {parameter.envvar}")
    if parameter.default and isinstance(parameter.default, int | float | str):
        facts.append(f"default {parameter.default}")
    return facts
