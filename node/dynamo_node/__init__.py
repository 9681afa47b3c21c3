"""The storage node: its asyncio runtime, the `dynamo-node` command and clusters for tests."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

import dynamo  # noqa: F401 (installs the aliases of moved modules)

if TYPE_CHECKING:
    from dynamo_node.local.cluster import LocalCluster
    from dynamo_node.local.threaded import ThreadedCluster

__all__ = ["LocalCluster", "ThreadedCluster"]

_MODULES = {"LocalCluster": "cluster", "ThreadedCluster": "threaded"}


def __getattr__(name: str) -> Any:
    """Import the clusters lazily, so that the command line starts faster."""
    if name not in _MODULES:
        raise AttributeError(f"module 'dynamo_node' has no attribute {name!r}")
    try:
        return getattr(import_module(f"dynamo_node.local.{_MODULES[name]}"), name)
    except ModuleNotFoundError as missing:
        raise ImportError(f"{missing}; pip install 'dynamo-kv[node]'") from missing
