"""Frees a past kernel without the garbage collector.

The components refer to each other through callbacks, so they must be taken apart to be freed.

Invariant: that happens only once nothing refers to their `Kernel`. Code that uses a component
across an `await` or from another thread must therefore hold the kernel too. For the writes in
flight, the token of a later write holds it.

See design/performance.md#garbage-collection.
"""

from dynamo.component import Component, clear_attributes
from dynamo.kernel.wiring import Components


class Teardown:
    """Takes a past epoch's components apart when it is freed. Only their kernel refers to it."""

    def __init__(self, past: Components, successor: Components) -> None:
        carried = {id(part) for part in _list_parts(successor)}
        self._parts = [part for part in _list_parts(past) if id(part) not in carried]

    def __del__(self) -> None:
        for part in self._parts:
            if isinstance(part, Component):
                part.dismantle()
            else:
                clear_attributes(part)


def _list_parts(components: Components) -> list[object]:
    """Return objects such that every reference cycle of a kernel has one of them."""
    return [
        components,
        *components.foreground,
        *components.scheduler.components,
        components.pages,
        components.collection,
        components.shipping,
        components.state.outbox,
        components.repair.stable_vectors,
        components.copies.records,
        components.copies.registers,
    ]
