"""P6: a rebuild copies no item to a node outside its table's N, where no delete would reach it."""

import pytest
from drivers.table_kinds import Sibling, Strong, TableKind
from simulated_table import SimulatedTable, run_on_table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_a_rebuild_copies_only_the_items_that_the_node_owns(kind: type[TableKind]) -> None:
    async def scenario(table: SimulatedTable) -> None:
        keys = [f"key {number}" for number in range(12)]
        await table.client.db.alter_table("items", n=2)
        await table.start()
        for key in keys:
            await table.client.put(key, key)
        owned, copied = set(table.list_values("n3")), set()
        assert set() < owned < set(keys)

        def is_rebuilt() -> bool:
            copied.update(table.list_values("n3"))
            return copied >= owned and table.cluster.is_quiet()

        table.machines["n3"].lose_disk()
        table.machines["n3"].start()
        await table.expect(is_rebuilt, True)
        assert copied == owned

    run_on_table(kind, scenario)
