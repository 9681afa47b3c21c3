"""Shared options, and the parsing of comma-separated ones."""

from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Annotated

import typer

REPLICA_COUNTS = range(1, 10)
"""Valid replication factors."""

Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
JsonAndProgress = Annotated[
    bool, typer.Option("--json", help="Print the result as JSON, and progress on stderr.")
]
SEEDS_VARIABLE, LOCAL_SEED = "DYNAMO_SEEDS", "127.0.0.1:7400"
Seeds = Annotated[
    str, typer.Option(envvar=SEEDS_VARIABLE, metavar="HOST:PORT[,…]", help="Nodes to connect to.")
]
Rounds = Annotated[int, typer.Option(min=1, help="Rounds per measurement.")]
Seconds = Annotated[float, typer.Option(min=0.1, help="Seconds per measurement.")]
Release = Annotated[
    str | None,
    typer.Option(metavar="REVISION", help="Compare with this git revision; run it in a clone."),
]
ValueBytes = Annotated[int, typer.Option(min=1, help="Value size in bytes.")]
SmallValueBytes = Annotated[int, typer.Option(min=1, max=65_536, help="Value size in bytes.")]
Directory = Annotated[
    Path | None,
    typer.Option("--dir", help="Directory for temporary data; must be on a real disk."),
]
ExistingDirectory = Annotated[
    Path | None,
    typer.Option("--dir", exists=True, file_okay=False, help="Directory for temporary data."),
]
FaultSeed = Annotated[
    int | None, typer.Option(help="Seed of the fault schedule. [default: random]")
]


def is_given(context: typer.Context, name: str) -> bool:
    """Return whether the command line has the parameter with this name."""
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def refuse_options(context: typer.Context, names: Collection[str], reason: str) -> None:
    """Raise BadParameter if the command line has one of the parameters with these names."""
    for parameter in context.command.params:
        if parameter.name in names and is_given(context, parameter.name or ""):
            raise typer.BadParameter(
                reason, param_hint="/".join([*parameter.opts, *parameter.secondary_opts])
            )


def warn_unused(context: typer.Context, names: Collection[str], reason: str) -> None:
    """Like `refuse_options`, for command lines that a release accepted."""
    for parameter in context.command.params:
        if parameter.name in names and is_given(context, parameter.name or ""):
            typer.echo(f"{parameter.opts[0]} has no effect: {reason}.", err=True)


def parse_choices[T](text: str, choices: Iterable[T], option: str) -> list[T]:
    """Return the listed choices without duplicates. Raises BadParameter."""
    known = {str(each): each for each in choices}
    words = dict.fromkeys(word.strip() for word in text.split(","))
    if unknown := [word for word in words if word not in known]:
        raise typer.BadParameter(
            f"unknown value {', '.join(unknown)}; choose from {', '.join(known)}", param_hint=option
        )
    return [known[word] for word in words]


def parse_sizes(text: str, smallest: int, largest: int, option: str) -> list[int]:
    """Return the listed cluster sizes in ascending order. Raises BadParameter."""
    words = [word.strip() for word in text.split(",") if word.strip()]
    for word in words:
        if not (word.isdecimal() and smallest <= int(word) <= largest):
            message = f"{word!r} is not a cluster size; use {smallest} to {largest}"
            raise typer.BadParameter(message, param_hint=option)
    return sorted(set(map(int, words)))
