"""Render the site's page of commands and options from the programs' help."""

from collections.abc import Iterator
from importlib import import_module
from inspect import cleandoc
from typing import Any

import typer

PROGRAMS = {
    "dynamo": "dynamo_client.cli",
    "dynamo-node": "dynamo_node.cli.commands",
    "dynamo-ddb": "dynamo_ddb.cli.commands",
    "dynamo-shop": "dynamo_shop.cli.commands",
    "dynamo-bench": "dynamo_bench.cli.commands",
}
HEADER = """\
# Commands and options

See [cli.md](cli.md) for examples, exit statuses and JSON output."""


def render() -> str:
    """Return the text of the page."""
    blocks = [HEADER, " · ".join(f"[{program}](#{program})" for program in PROGRAMS)]
    for program, module in PROGRAMS.items():
        blocks += _render_command(program, typer.main.get_command(import_module(module).app))
    return "\n\n".join(blocks) + "\n"


# Typer's command classes are private, so this follows the version in requirements.lock.
def _render_command(path: str, command: Any) -> Iterator[str]:
    parameters = [parameter for parameter in command.params if not parameter.hidden]
    arguments = [_syntax(parameter) for parameter in parameters if _is_argument(parameter)]
    yield f"{'###' if ' ' in path else '##'} `{' '.join([path, *arguments])}`"
    if command.help:
        yield cleandoc(command.help).replace("\b\n", "")
    if parameters:
        rows = map(_render_parameter, parameters)
        yield "\n".join(["| Parameter | Default | Description |", "|---|---|---|", *rows])
    for name, subcommand in sorted(getattr(command, "commands", {}).items()):
        if not subcommand.hidden:
            yield from _render_command(f"{path} {name}", subcommand)


def _render_parameter(parameter: Any) -> str:
    description = parameter.help or ""
    if parameter.envvar:
        description += f" Environment: `{parameter.envvar}`."
    cells = (f"`{_syntax(parameter)}`", _default(parameter), " ".join(description.split()))
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |"


def _syntax(parameter: Any) -> str:
    choices = "|".join(map(str, parameter.type_descriptor.choices or ()))
    value: str = parameter.metavar or choices or parameter.name.upper()
    if _is_argument(parameter):
        value = value.strip("[].")  # a metavar may have these marks already
        value += "..." if parameter.nargs == -1 else ""
        return value if parameter.required else f"[{value}]"
    names = ", ".join([*parameter.opts, *parameter.secondary_opts])
    return names if parameter.is_flag else f"{names} {value}"


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    default = getattr(parameter.default, "value", parameter.default)  # unwraps an enum
    if default is False or default in (None, "", (), []) or not parameter.show_default:
        return ""
    return "on" if default is True else f"`{default}`"


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")
