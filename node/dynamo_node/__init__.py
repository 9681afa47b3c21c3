"""The storage node: its asyncio runtime, the `dynamo-node` command and `LocalCluster`."""

from typing import TYPE_CHECKING, Any

import dynamo  # noqa: F401 (installs the aliases of moved modules)

if TYPE_CHECKING:
    from dynamo_node.local.cluster import LocalCluster

__all__ = ["LocalCluster"]


def __getattr__(name: str) -> Any:
    """Import `LocalCluster` lazily, so that the command line starts faster."""
    if name == "LocalCluster":
        try:
            from dynamo_node.local.cluster import LocalCluster
        except ModuleNotFoundError as missing:
            raise ImportError(f"{missing}; pip install 'dynamo-kv[node]'") from missing
        return LocalCluster
    raise AttributeError(f"module 'dynamo_node' has no attribute {name!r}")
