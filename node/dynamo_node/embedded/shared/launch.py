"""Start the process of a shared store's node, with this process's code."""

import json
import os
import re
import socket
import sys
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from subprocess import Popen

from dynamo.protocol import PROTOCOL_MAX
from dynamo_node.local.cluster_directory import LOCK

_PATH_VARIABLE = "_DYNAMO_SYS_PATH"
"""A JSON list, because PYTHONPATH cannot hold a directory with a colon, as in a timestamp."""
_PROGRAM = (
    f"import json, os, runpy, sys; sys.path[:0] = json.loads(os.environ.pop({_PATH_VARIABLE!r})); "
    f"runpy.run_module({__package__!r}, run_name='__main__')"
)
_INTERPRETER_NAME = re.compile(r"python[\d.]*[dtw]*(-dbg|\.exe)?", re.IGNORECASE)
"""A frozen application that was taken for Python would start copies of itself without end."""


def launch_node(directory: Path, partitions: int, control: socket.socket) -> Popen[bytes] | None:
    """Return a process that forks the node and exits, or None if it has exited. Raises OSError.

    The node gets no other descriptor, and no signal from the terminal or to this process group.
    """
    if (python := find_python()) is None:
        from dynamo_node.embedded.shared.forking import fork_node  # imports the whole node

        fork_node(directory / LOCK, partitions, control)
        return None
    environment = {
        name: value
        for name, value in os.environ.items()
        if not (sys.flags.ignore_environment and name.startswith("PYTHON"))
    }
    # PYTHONPATH may supply `sitecustomize`. A relative entry is fatal in a deleted directory.
    inherited = environment.get("PYTHONPATH", "").split(os.pathsep)
    environment["PYTHONPATH"] = os.pathsep.join(filter(os.path.isabs, inherited))
    # The standard library is first, so that no file of the application replaces a part of it.
    paths = [os.path.dirname(socket.__file__)]
    for path in sys.path:
        with suppress(FileNotFoundError):  # A deploy has deleted the working directory.
            if isinstance(path, str):  # Imports ignore any other entry.
                paths.append(os.path.abspath(path))
    options = "-BPc" if sys.dont_write_bytecode else "-Pc"
    return Popen(
        [python, options, _PROGRAM, directory / LOCK, str(partitions)],
        stdin=control.fileno(),
        stdout=control.fileno(),
        stderr=control.fileno(),
        env=environment | {_PATH_VARIABLE: json.dumps(paths)},
        start_new_session=True,
    )


def find_python() -> Path | None:
    """Under uWSGI or mod_wsgi, `sys.executable` is the server or some other Python."""
    name = f"bin/python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
    for path in Path(sys.prefix, name), Path(sys.executable or ""), Path(sys.base_prefix, name):
        if _INTERPRETER_NAME.fullmatch(path.name) and os.access(path, os.X_OK):
            return path
    return None


def _compute_identity() -> bytes:
    file = Path(__file__).resolve()
    parts: list[object] = [PROTOCOL_MAX, file]
    with suppress(OSError):
        parts.append(file.stat().st_mtime_ns)
    with suppress(OSError):
        parts.append(Path("/proc/self/cgroup").read_bytes())
    return f"{sha256(ascii(parts).encode()).hexdigest()}\n".encode()


IDENTITY = _compute_identity()
"""The installation that this process has imported, and its service or container. A node that
outlived the first would run replaced code, and one that outlived the second would delay its end."""
