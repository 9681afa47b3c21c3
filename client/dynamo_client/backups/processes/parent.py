"""Run a function in the pool's process, which has the terminal that a worker lacks."""

from collections.abc import Callable
from typing import Any

Forward = Callable[[Callable[[], Any]], Any]

_forward: Forward | None = None


def forward_calls(forward: Forward) -> None:
    """Make this process a worker, whose `call_in_parent` goes through `forward`."""
    global _forward
    _forward = forward


def call_in_parent[Result](function: Callable[[], Result]) -> Result:
    """Return the result of a picklable function. Outside a worker, just call it. Blocks.

    If it raises an error for a worker, the pool ends all workers and raises that error.
    """
    result: Result = function() if _forward is None else _forward(function)
    return result
