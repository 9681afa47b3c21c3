"""Options that list several things, with commas between."""

from collections.abc import Iterable
from typing import TypeVar

import typer

T = TypeVar("T")
COPIES = range(1, 10)
"""What N may be."""


def chosen(said: str, among: Iterable[T], option: str) -> list[T]:
    """Those that the words name, each once. Raises BadParameter."""
    known = {str(each): each for each in among}
    words = dict.fromkeys(word.strip() for word in said.split(","))
    if unknown := [word for word in words if word not in known]:
        raise typer.BadParameter(
            f"{', '.join(unknown)}: none of {', '.join(known)}", param_hint=option
        )
    return [known[word] for word in words]
