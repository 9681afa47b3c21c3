"""`dynamo-node` with short log segments, and no other difference: for tests that start many nodes.

    python -m programs.small_node up --data …

A segment is written with zeros and synced when it is made, two of them at a node's first start.
"""

from collections.abc import Sequence
from typing import Any

from dynamo.toolkit.process.gc_tuning import reduce_gc_work

reduce_gc_work()

from dynamo.storage.port import EngineOptions  # noqa: E402
from dynamo_node.cli import main  # noqa: E402
from dynamo_node.local import up  # noqa: E402
from dynamo_node.runtime import engines  # noqa: E402

SEGMENT_BYTES = 8 << 20

_command = up._command


def small(**options: Any) -> EngineOptions:
    """The node's options, with short segments."""
    return EngineOptions(**{**options, "segment_bytes": SEGMENT_BYTES})


def small_command(*arguments: Any) -> Sequence[str]:
    """How `up` starts its nodes, with this module in place of `dynamo_node`."""
    shipped = list(_command(*arguments))
    place = shipped.index("-m")
    assert shipped[place + 1] == "dynamo_node"
    return [*shipped[: place + 1], "programs.small_node", *shipped[place + 2 :]]


if __name__ == "__main__":
    engines.EngineOptions = small  # type: ignore[assignment,misc]
    up._command = small_command
    main()
