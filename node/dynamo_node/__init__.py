"""The storage node: its asyncio runtime, the `dynamo-node` command, the embedded store and
clusters for tests."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.process.platforms import require_posix

if TYPE_CHECKING:
    from dynamo.storage.files import DirectoryInUse
    from dynamo_node.embedded.store import Embedded
    from dynamo_node.local.cluster import LocalCluster
    from dynamo_node.local.threaded import ThreadedCluster

__all__ = ["DirectoryInUse", "Embedded", "LocalCluster", "ThreadedCluster"]

_MODULES = {
    "DirectoryInUse": "dynamo.storage.files",
    "Embedded": "dynamo_node.embedded.store",
    "LocalCluster": "dynamo_node.local.cluster",
    "ThreadedCluster": "dynamo_node.local.threaded",
}


def __getattr__(name: str) -> Any:
    """Import lazily, so that the command line starts faster."""
    if name not in _MODULES:
        raise AttributeError(f"module 'dynamo_node' has no attribute {name!r}")
    require_posix(f"dynamo_node.{name}", ImportError)
    try:
        return getattr(import_module(_MODULES[name]), name)
    except ModuleNotFoundError as missing:
        raise ImportError(f"{missing}; {format_install_line('embedded')}") from missing
