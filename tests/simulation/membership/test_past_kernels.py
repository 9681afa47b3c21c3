"""With the collector off, each kind of epoch frees the kernel that it replaces, under faults."""

import gc
import re
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from programs.cycle_reporting_node import describe, list_cycles
from scenarios.operator_simulation.scenario import OperatorScenario
from simulator.simulated_loop import Simulation

from dynamo.component import clear_attributes
from dynamo.kernel.node_core import NodeCore
from dynamo.kernel.wiring import Components
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.runner.region_swarm import draw_region_config, draw_strong_region_config
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_strong_config
from dynamo_client import Database

pytestmark = pytest.mark.slow

SETUP = (Path(__file__).parents[3] / "setup.py").read_text("utf-8")
COMPILED = {path.replace("/", ".") for path in re.findall(r'"(dynamo/\S+)\.py"', SETUP)}
SMALL = ScenarioConfig(operations=200, nodes=4, partitions=8, tracks=1, gap_ms=100.0)


class Heap:
    """Keeps every node, even a killed one, so that only what a node has let go of is garbage."""

    def __init__(self) -> None:
        self.cores: list[NodeCore] = []
        self.cleared: list[weakref.ref[object]] = []
        self.freed_kernels = 0

    def clear_as_if_compiled(self, instance: object) -> None:
        if instance is not None and type(instance).__module__ not in COMPILED:
            self.freed_kernels += isinstance(instance, Components)
            self.cleared.append(weakref.ref(instance))
            clear_attributes(instance)

    def check(self) -> None:
        assert self.freed_kernels
        survivors = {describe(part) for each in self.cleared if (part := each()) is not None}
        assert not survivors, "they were taken apart, but something still refers to them"
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        cycles = filter(is_of_a_node, list_cycles(gc.garbage))
        assert not {" ".join(sorted({*map(describe, cycle)})) for cycle in cycles}


def is_of_a_node(cycle: list[object]) -> bool:
    modules = {str(getattr(member, "__module__", "")) for member in cycle}
    is_foreign = any(name.startswith(("dynamo.testing", "dynamo_client")) for name in modules)
    return not is_foreign and any(name.startswith("dynamo.") for name in modules)


@contextmanager
def check_heap() -> Iterator[None]:
    heap = Heap()
    build_core = NodeCore.__init__

    def keep_core(core: NodeCore, *arguments: Any, **options: Any) -> None:
        heap.cores.append(core)
        build_core(core, *arguments, **options)

    gc.collect()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(NodeCore, "__init__", keep_core)
        for name, module in list(sys.modules.items()):
            if name.startswith("dynamo.") and "clear_attributes" in vars(module):
                patch.setattr(module, "clear_attributes", heap.clear_as_if_compiled)
        gc.disable()
        try:
            yield
            heap.check()
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
            gc.enable()


@pytest.mark.parametrize(
    "kind", ["join", "leave", "weight", "workers", "target", "cancelled change", "resize"]
)
def test_a_change_of_the_ring(kind: str) -> None:
    config = SMALL._replace(kinds=(kind, kind, "crash"), workers=2 if kind == "workers" else 1)
    with check_heap():
        assert not Scenario(0, config).run().violation


def test_a_move_of_a_table() -> None:
    config = draw_region_config(1)._replace(operations=200, kinds=("table move", "undone move"))
    with check_heap():
        assert not Scenario(1, config).run().violation


@pytest.mark.long
def test_strong_writes_across_regions() -> None:
    config = draw_strong_region_config(1)._replace(operations=200, kinds=("join", "leave"))
    with check_heap():
        assert not StrongScenario(1, config).run().violation


def test_strong_writes() -> None:
    config = draw_strong_config(1)._replace(operations=200, kinds=("join", "leave"))
    with check_heap():
        assert not StrongScenario(1, config).run().violation


def test_an_eviction() -> None:
    async def evict(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        RegionFaults(cluster).destroy("ap")
        while not cluster.topology.former_regions:
            member = cluster.machines["eu1"].process
            MemberFaults(cluster).send_command(member, "evict region", "ap", True, False)
            await simulation.passing(500)
        await simulation.passing(1000)

    shape = ScenarioConfig(nodes=9, spares=0, partitions=16, regions=("eu", "us", "ap"))
    with check_heap():
        Simulation(0, shape).run(evict)


def test_a_forced_change() -> None:
    with check_heap():
        OperatorScenario(14).run()
