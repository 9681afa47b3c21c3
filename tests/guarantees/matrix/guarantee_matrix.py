"""The guarantees against the table kinds: each cell has a test, or a reason why it has none."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import pytest
from drivers.table_kinds import EVENTUAL_KINDS, KINDS, REGISTER_KINDS, TableKind
from simulated_table import SimulatedTable, run_on_table

GUARANTEES = [f"P{number}" for number in range(1, 12)]

Cell = tuple[str, type[TableKind]]
Scenario = Callable[[SimulatedTable], Awaitable[None]]

NOT_APPLICABLE: dict[Cell, str] = {
    **{("P2", kind): "needs a majority of owners" for kind in REGISTER_KINDS},
    **{("P11", kind): "needs a majority of owners" for kind in REGISTER_KINDS},
    **{("P4", kind): "orders its writes" for kind in REGISTER_KINDS},
    **{("P7", kind): "merges concurrent writes" for kind in EVENTUAL_KINDS},
}
"""Why a kind lacks a guarantee, in the words of the guarantees page."""

TESTED: set[Cell] = set()
"""Filled when test_every_kind.py is imported."""


def cells(
    guarantee: str, kinds: Iterable[type[TableKind]] = KINDS, **options: Any
) -> Callable[[Scenario], Callable[..., None]]:
    """Make a scenario the test of a guarantee for these kinds. Options go to `run_on_table`."""

    def build_test(scenario: Scenario) -> Callable[..., None]:
        TESTED.update((guarantee, kind) for kind in kinds)

        @pytest.mark.slow
        @pytest.mark.parametrize("kind", kinds, ids=lambda kind: f"{guarantee}-{kind.name}")
        def test(kind: type[TableKind]) -> None:
            run_on_table(kind, scenario, **options)

        return test

    return build_test


def render_table() -> str:
    """Return the matrix in Markdown."""

    def render_cell(cell: Cell) -> str:
        return f"no: {NOT_APPLICABLE[cell]}" if cell in NOT_APPLICABLE else "yes"

    rows = [["", *(kind.name for kind in KINDS)], ["---"] * (len(KINDS) + 1)]
    rows += [[each, *(render_cell((each, kind)) for kind in KINDS)] for each in GUARANTEES]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
