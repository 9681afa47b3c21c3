"""A small `dynamo-node` without a garbage collector, which reports its reference cycles.

On SIGUSR1, a node frees the cycles that are garbage, and prints the event `cycles` with the types
in each of them, and the number of kernels that remain.
"""

import asyncio
import gc
import json
import signal
import sys
from collections import Counter
from types import FrameType, FunctionType

from dynamo.kernel.wiring import Components
from dynamo_node.cli import main
from dynamo_node.local import up
from dynamo_node.runtime import daemon, engines
from programs import small_node


def list_cycles(garbage: list[object]) -> list[list[object]]:
    """Return the strongly connected components, by Kosaraju's algorithm."""
    objects = {id(each): each for each in garbage}
    targets = {key: {*map(id, gc.get_referents(objects[key]))} & objects.keys() for key in objects}
    sources: dict[int, list[int]] = {key: [] for key in objects}
    for key in objects:
        for target in targets[key]:
            sources[target].append(key)
    finished, unseen = [], set(objects)
    while unseen:
        first = unseen.pop()
        path = [(first, iter(targets[first]))]
        while path:
            following = next((each for each in path[-1][1] if each in unseen), None)
            if following is None:
                finished.append(path.pop()[0])
            else:
                unseen.remove(following)
                path.append((following, iter(targets[following])))
    cycles, unseen = [], set(objects)
    for first in reversed(finished):
        if first in unseen:
            unseen.remove(first)
            members = [first]
            for member in members:
                members += unseen.intersection(sources[member])
                unseen.difference_update(sources[member])
            if len(members) > 1 or first in targets[first]:
                cycles.append([objects[key] for key in members])
    return cycles


def describe(member: object) -> str:
    if isinstance(member, FrameType):
        return f"{member.f_code.co_qualname}()"
    if isinstance(member, FunctionType):
        return f"{member.__qualname__}()"
    return type(member).__qualname__


def report() -> None:
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    cycles = Counter(" ".join(sorted({*map(describe, each)})) for each in list_cycles(gc.garbage))
    gc.garbage.clear()
    gc.collect()
    kernels = sum(type(each) is Components for each in gc.get_objects())
    print(json.dumps({"event": "cycles", "cycles": cycles, "kernels": kernels}), file=sys.stderr)


async def report_on_signal() -> None:
    gc.disable()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, report)
    await asyncio.Future()


def build_command(*arguments: object) -> list[str]:
    words = small_node.small_command(*arguments)
    return [word.replace("programs.small_node", "programs.cycle_reporting_node") for word in words]


if __name__ == "__main__":
    daemon.collect_garbage = report_on_signal
    engines.EngineOptions = small_node.small  # type: ignore[assignment,misc]
    up._command = build_command
    main()
