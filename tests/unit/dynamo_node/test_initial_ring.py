"""A restart plans the ring of cluster.yml only if its members differ from the stored ring's."""

from dataclasses import replace

import pytest

from dynamo.config import builtin
from dynamo_node.runtime.assembly import build_initial_ring


@pytest.mark.parametrize("regions", [(), ("eu", "us")])
def test_a_stored_ring_with_the_same_members_is_not_planned_again(regions):
    config = builtin(3, "data", 7400, regions=regions)
    stored = build_initial_ring(config).at(5)
    assert build_initial_ring(config, stored) is stored
    grown = builtin(4, "data", 7400, regions=regions)
    assert build_initial_ring(grown, stored) == build_initial_ring(grown)


def test_other_regions_are_planned():
    config = builtin(3, "data", 7400, regions=("eu", "us"))
    stored = build_initial_ring(config).at(5)
    swapped = {"eu2": "us", "us2": "eu"}
    nodes = [replace(each, region=swapped.get(each.name, each.region)) for each in config.nodes]
    moved = replace(config, nodes=tuple(nodes))
    assert build_initial_ring(moved, stored).region_of("eu2").name == "us"
