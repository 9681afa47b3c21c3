"""P6: a reverted disk loses only its deleted values, wherever the pages of its rebuild end."""

from dataclasses import replace

import pytest
from drivers.table_kinds import Sibling, Strong, TableKind
from mutations.request_rules import expect_detection
from simulated_table import SHAPE, SimulatedTable, run_on_table
from simulator.tiny_limits import CHOICES, apply_tiny_limits

from dynamo.config import Limits

pytestmark = pytest.mark.slow

KEYS = [f"key {number:02}" for number in range(40)]
KEPT, GONE = KEYS[::2], KEYS[1::2]


@pytest.mark.rotating
@pytest.mark.parametrize("rows", [1, 2])
@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_no_page_deletes_the_values_of_another(
    kind: type[TableKind], rows: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing: set[str] = set()

    async def scenario(table: SimulatedTable) -> None:
        for key in KEYS:
            await table.client.put(key, key)
        await table.expect_everywhere(KEYS)
        machine = table.machines["n3"]
        image = machine.disk.image()
        for key in GONE:
            await table.client.delete(key)
        await table.expect(lambda: {len(table.read_disk(it)) for it in table.machines}, {len(KEPT)})
        for source in "n1", "n2":  # so that the disk is seen between any two pages
            table.cluster.network.route(source, "n3").delay_ms = 30
        machine.lose_disk(image)
        machine.start()

        def is_rebuilt() -> bool:
            missing.update({*KEPT} - {*table.list_values("n3")})
            return table.list_values("n3") == KEPT and table.cluster.is_quiet()

        await table.expect(is_rebuilt, True)

    apply_tiny_limits(monkeypatch, tuple((name, rows) for name in CHOICES if rows in CHOICES[name]))
    timing = replace(SHAPE.timing, tombstone_age_ms=1000, exchange_interval_ms=300)
    run_on_table(kind, scenario, limits=Limits(retry_window_ms=500), timing=timing)
    assert not missing


@pytest.mark.parametrize("mutation", ["a page covers later keys", "a page covers earlier keys"])
def test_mutation_is_detected(mutation: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with expect_detection(mutation):
        test_no_page_deletes_the_values_of_another(Sibling, 2, monkeypatch)
