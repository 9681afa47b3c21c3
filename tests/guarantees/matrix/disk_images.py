"""Revert simulated disks to earlier images, and check what they store."""

from dataclasses import replace

from simulated_table import SHAPE, SimulatedTable

from dynamo.config import Limits
from dynamo.model.workers import node_of
from dynamo.testing.cluster.store import Image

SHORT_DAYS = {
    "limits": Limits(retry_window_ms=500),
    "timing": replace(SHAPE.timing, tombstone_age_ms=1000, exchange_interval_ms=300),
}


async def expect_copies(table: SimulatedTable, values: list[str]) -> None:
    """Wait, without a read, until the disks have three copies of each value and nothing else."""

    def list_stored() -> list[list[str]]:
        return sorted(item for node in table.machines for item in table.read_disk(node).values())

    await table.expect(list_stored, sorted([value] for value in values * 3))


def take_images(table: SimulatedTable, *nodes: str) -> dict[str, Image]:
    return {
        name: each.disk.image() for name, each in table.machines.items() if node_of(name) in nodes
    }


def revert(table: SimulatedTable, images: dict[str, Image]) -> None:
    for name, image in images.items():
        table.machines[name].lose_disk(image)
