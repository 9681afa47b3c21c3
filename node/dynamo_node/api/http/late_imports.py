"""Import a module while the node serves, but never from another release than the running one.

An operator may install a release some time before the restart. A module that was loaded after that
would run against the old release's modules, so the import is refused instead.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from importlib import import_module
from pathlib import Path

import dynamo
from dynamo.toolkit.process.extras import format_install_line


class LateImporter:
    """Remembers the size and modification time of each file in some folders."""

    def __init__(self, folders: Iterable[str]) -> None:
        self._stamps = {path: _read_stamp(path) for each in folders for path in _list_files(each)}

    def load(self, module: str) -> None:
        """Import `module`; call it in a thread. Raises ImportError, or what the module raises."""
        loaded = {getattr(each, "__file__", None) for each in sys.modules.copy().values()}
        if module not in sys.modules:
            self._require_unchanged(self._stamps.keys() - loaded)
        try:
            import_module(module)
        except ModuleNotFoundError as missing:
            raise ImportError(f"{missing}; {format_install_line('node')}") from missing

    def _require_unchanged(self, paths: Iterable[str]) -> None:
        for path in paths:
            if _read_stamp(path) != self._stamps[path]:
                raise ImportError(f"{path} has changed since the node started; restart the node")


def _list_files(folder: str) -> Iterator[str]:
    for parent, folders, files in os.walk(folder):
        folders[:] = [name for name in folders if name != "__pycache__"]
        yield from (f"{parent}{os.sep}{name}" for name in files)


def _read_stamp(path: str) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_size, status.st_mtime_ns


INSTALLED = LateImporter([*dynamo.__path__, str(Path(__file__).parents[2])])
