"""A `Replica` without a kernel around it."""

from types import SimpleNamespace

from dynamo.replica.replica import Replica


def build_replica(store, stale, ready, *, tables, window, metrics) -> Replica:
    """Its node has forgotten no dots, and nothing records the writes that it refuses."""
    identity = SimpleNamespace(forgetting=lambda partition, history: history)
    node = SimpleNamespace(tables=tables, window=window, metrics=metrics, identity=identity)
    missed = SimpleNamespace(
        awaited={}, record_refusal=lambda key: None, await_replacement=lambda key: None
    )
    return Replica(node, store, stale, missed, ready)
