"""Read a plain, valid command line without Typer, which would add a third to a node's start.

A command declares its options once, with `Option`. `parse_plain_options` accepts only `--flag`,
`--name value`, `--name=value` and environment variables, and gives what Typer would. It leaves
everything else to Typer: help, mistakes, and unusual spellings of numbers and booleans.
"""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from inspect import Parameter, signature
from pathlib import Path
from typing import Annotated, Any, NamedTuple, get_args

lazy import typer

_BOOLEANS = {"1": True, "true": True, "0": False, "false": False}
_INTEGER = re.compile("0|[1-9][0-9]{0,9}")


class Option(NamedTuple):
    """The arguments of `typer.Option` that both parsers honour."""

    flag: str = ""
    """For a boolean, so that it has no `--no-` form. It must be the parameter's name."""
    help: str | None = None
    metavar: str | None = None
    envvar: str | None = None
    min: int | None = None
    max: int | None = None
    hidden: bool = False


def adapt_to_typer(command: Callable[..., None]) -> Callable[..., None]:
    """Return `command` with a `typer.Option` in place of each `Option`."""

    @wraps(command)
    def adapted(**arguments: object) -> None:
        command(**arguments)

    declared = signature(command)
    hints = {name: _adapt_hint(each.annotation) for name, each in declared.parameters.items()}
    parameters = [
        each.replace(annotation=hints[name]) for name, each in declared.parameters.items()
    ]
    adapted.__annotations__ = hints
    vars(adapted)["__signature__"] = declared.replace(parameters=parameters)
    return adapted


def _adapt_hint(hint: Any) -> Any:
    kind, option = get_args(hint)
    if not isinstance(option, Option):
        return hint
    settings = option._asdict()
    flags = [settings.pop("flag")]
    return Annotated[kind, typer.Option(*filter(None, flags), **settings)]


def parse_plain_options(
    command: Callable[..., None], words: Sequence[str], environment: Mapping[str, str]
) -> dict[str, object] | None:
    """Return the keyword arguments for `command`, or None if Typer must read `words`."""
    parameters = signature(command).parameters.values()
    by_flag = {f"--{each.name.replace('_', '-')}": each for each in parameters}
    texts = _read_words(words, by_flag)
    if texts is None:
        return None
    arguments = {}
    for parameter in parameters:
        variable = get_args(parameter.annotation)[1].envvar
        text = texts.get(parameter.name, environment.get(variable) if variable else None)
        if text is None and parameter.default is not Parameter.empty:
            continue
        value = _convert(text, parameter) if text else None
        if value is None:
            return None
        arguments[parameter.name] = value
    return arguments


def _read_words(words: Sequence[str], by_flag: Mapping[str, Parameter]) -> dict[str, str] | None:
    texts = {}
    remaining = iter(words)
    for word in remaining:
        flag, equals, text = word.partition("=")
        parameter = by_flag.get(flag)
        if parameter is None:
            return None
        if _read_type(parameter) is bool:
            if equals:
                return None
            text = "true"
        elif not equals:
            text = next(remaining, "")
        if not text or text.startswith("-"):
            return None
        texts[parameter.name] = text
    return texts


def _convert(text: str, parameter: Parameter) -> object | None:
    kind = _read_type(parameter)
    if kind is str:
        return text
    if kind is bool:
        return _BOOLEANS.get(text)
    if kind is Path and (os.access(text, os.R_OK) or not os.path.exists(text)):
        return Path(text)
    if kind is int and _INTEGER.fullmatch(text):
        option = get_args(parameter.annotation)[1]
        is_low = option.min is not None and int(text) < option.min
        is_high = option.max is not None and int(text) > option.max
        return None if is_low or is_high else int(text)
    return None


def _read_type(parameter: Parameter) -> object:
    """Return `T` of `Annotated[T, …]` or `Annotated[T | None, …]`."""
    declared = get_args(parameter.annotation)[0]
    return (get_args(declared) or (declared,))[0]
