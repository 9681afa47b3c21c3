"""A breadth-first search, so a problem is reported with its shortest history."""

from typing import NamedTuple


class Result(NamedTuple):
    states: int
    steps: set
    """The first words of the steps that led to a new state."""
    problem: str | None = None


def search(histories):
    """Check every state within the depth of `histories.bounds`, up to the first problem."""
    visited, frontier, steps = {histories.start}, [(histories.start, ())], set()
    for _ in range(histories.bounds.depth):
        level, frontier = frontier, []
        for before, path in level:
            for text, state in histories.list_steps(before):
                if state in visited:
                    continue
                visited.add(state)
                steps.add(text.rpartition(": ")[2].partition(" ")[0])
                frontier.append((state, (*path, text)))
                if problem := histories.check(before, state):
                    return Result(len(visited), steps, "\n  ".join((problem, *path, text)))
    return Result(len(visited), steps)
