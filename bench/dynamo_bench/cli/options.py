"""Parsing of comma-separated options."""

from collections.abc import Iterable
from typing import TypeVar

import typer

T = TypeVar("T")
REPLICA_COUNTS = range(1, 10)
"""Valid replication factors."""


def parse_choices(text: str, choices: Iterable[T], option: str) -> list[T]:
    """Return the listed choices without duplicates. Raises BadParameter."""
    known = {str(each): each for each in choices}
    words = dict.fromkeys(word.strip() for word in text.split(","))
    if unknown := [word for word in words if word not in known]:
        raise typer.BadParameter(
            f"unknown value {', '.join(unknown)}; choose from {', '.join(known)}", param_hint=option
        )
    return [known[word] for word in words]
