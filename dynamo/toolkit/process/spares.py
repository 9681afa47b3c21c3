"""Spare processes: forks of a supervisor that each wait to become one of its Python programs.

A spare shares the supervisor's imported modules, so it neither loads nor stores them again. Spares
are forked before the first thread, because a later fork could inherit a held lock. A restart
therefore runs a new interpreter, as does every start on other systems than Linux.
"""

import atexit
import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from random import Random
from typing import IO, NoReturn

from dynamo.toolkit.process.exec_tied import PR_SET_PDEATHSIG

PYTHON_MODULE = (sys.executable, "-P", "-m")
"""The start of every command that a spare can run."""
NODE_MODULES = (
    "dynamo_node.cli.commands",
    "dynamo_node.runtime.daemon",
    "dynamo_node.runtime.run",
    "encodings.idna",
    "ngh2",
)
"""What a node imports."""
_REQUEST_BYTES, _REQUEST_FDS = 1 << 16, 64
_HEAP_FILLERS = ((2000, 300), (600, 1500), (100, 5000), (24, 10_000))
"""Bytes and number of allocations."""

_SPARES: dict[str, Spare] = {}
_GENERATORS: list[Random] = []


@contextmanager
def fork_spares(programs: Mapping[str, Sequence[str]], modules: Iterable[str]) -> Iterator[None]:
    """Import `modules`, and fork a spare for each program; unused ones exit with the context.

    `programs` maps each name to those of the programs that it supervises in turn. Call this before
    opening files or starting an event loop.
    """
    try:
        if not _SPARES and prepare_forks(modules):  # a spare that supervises has its own already
            _fork(programs)
        yield
    finally:
        while _SPARES:
            _SPARES.popitem()[1].discard()


def prepare_forks(modules: Iterable[str]) -> bool:
    """Import `modules` for this process's forks to share. Return whether it can fork safely."""
    if not _can_fork():
        return False
    for module in modules:
        with suppress(ImportError):  # a program that needs it reports that
            import_module(module)
    # In a fork, this lists only the objects that its parent has not frozen.
    _GENERATORS.extend(each for each in gc.get_objects() if type(each) is Random)
    gc.freeze()  # a collection would write to every shared page
    _compact_heap()
    return _can_fork()


def start_spare(
    name: str,
    command: Sequence[str],
    orphan_signal: signal.Signals,
    pass_fds: Sequence[int] = (),
    merges_output: bool = False,
) -> Spare | None:
    """Run a command in the program's spare. Return None if it needs a new process instead."""
    if (spare := _SPARES.pop(name, None)) is None:
        return None
    if request := encode_request(command, os.environ, None, orphan_signal, pass_fds):
        with suppress(OSError):  # the spare was killed
            spare.start(request, pass_fds, merges_output)
            return spare
    spare.discard()
    return None


def encode_request(
    command: Sequence[str],
    environment: Mapping[str, str],
    directory: Path | None,
    orphan_signal: signal.Signals,
    pass_fds: Sequence[int],
) -> bytes | None:
    """Return the argument of `Spare.start`, or None if a spare cannot run the command."""
    prefix, arguments = command[: len(PYTHON_MODULE)], command[len(PYTHON_MODULE) :]
    fields = [arguments, dict(environment), directory, orphan_signal, [1, 2, *pass_fds]]
    request = json.dumps(fields, default=os.fspath).encode()
    return request if tuple(prefix) == PYTHON_MODULE and len(request) <= _REQUEST_BYTES else None


class Spare:
    """The supervisor's handle. Once started, it has what `ChildProcess` uses of a `Popen`."""

    def __init__(self, pid: int, control: socket.socket) -> None:
        self.pid, self.control = pid, control
        self.returncode: int | None = None
        self.stdout: IO[bytes] | None = None
        self.stderr: IO[bytes] | None = None
        self._reaping = threading.Lock()

    def start(self, request: bytes, pass_fds: Sequence[int], merges_output: bool) -> None:
        pipes = [os.pipe() for _ in range(1 if merges_output else 2)]
        self.stdout = os.fdopen(pipes[0][0], "rb")
        self.stderr = None if merges_output else os.fdopen(pipes[1][0], "rb")
        try:
            socket.send_fds(self.control, [request], [pipes[0][1], pipes[-1][1], *pass_fds])
        finally:
            self.control.close()
            for _, writer in pipes:
                os.close(writer)

    def send_signal(self, number: int) -> None:
        with self._reaping:  # a reaped pid may belong to another process
            if self.returncode is None:
                os.kill(self.pid, number)

    def wait(self) -> int:
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        with self._reaping:
            self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
            return self.returncode

    def discard(self) -> None:
        self.control.close()
        for file in filter(None, (self.stdout, self.stderr)):
            file.close()
        self.send_signal(signal.SIGKILL)
        self.wait()


def _can_fork() -> bool:
    """/proc also lists the threads of native libraries. With SIGCHLD ignored, `wait` would fail."""
    is_single = sys.platform == "linux" and len(list(Path("/proc/self/task").glob("*"))) == 1
    return is_single and signal.getsignal(signal.SIGCHLD) != signal.SIG_IGN


def _compact_heap() -> None:
    """Reduce the pages that each spare copies on its first allocations and method calls.

    The gaps in the C heap are filled for good, at about 2 MB: using one would copy a whole page.
    """
    # Evicting an entry of the method cache would write to the reference count of its name.
    sys._clear_internal_caches()
    libc = ctypes.CDLL(None)
    for size, count in _HEAP_FILLERS:
        for _ in range(count):
            libc.malloc(size)
    with suppress(AttributeError):  # only glibc has it
        libc.malloc_trim(0)


def _fork(programs: Mapping[str, Sequence[str]]) -> None:
    _flush_output()
    parent = os.getpid()
    for name, children in programs.items():
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        pid = os.fork()
        _SPARES[name] = Spare(pid, ours)
        if pid == 0:
            run_spare(name, children, theirs, parent)
        theirs.close()


def run_spare(name: str, children: Sequence[str], control: socket.socket, parent: int) -> NoReturn:
    """Run the request that arrives on `control`, and exit without unwinding the parent's stack."""
    status = 1
    try:
        os.setsid()
        while _SPARES:
            _SPARES.popitem()[1].control.close()
        for generator in _GENERATORS:  # otherwise all processes draw the same numbers
            generator.seed()
        with suppress(OSError):
            Path("/proc/self/comm").write_text(name, encoding="utf-8")
        if arguments := _receive_request(control, parent):
            _fork(dict.fromkeys(children, ()))
            status = _run_module(arguments)
    except Exception:
        traceback.print_exc()
    finally:
        _flush_output()
        os._exit(status)


def _receive_request(control: socket.socket, parent: int) -> list[str]:
    """Adopt the request's environment and descriptors. Return [] if the supervisor has exited."""
    import fcntl  # not on Windows

    with control:
        request, received, _, _ = socket.recv_fds(control, _REQUEST_BYTES, _REQUEST_FDS)
    if not request:
        return []
    arguments, environment, directory, orphan_signal, numbers = json.loads(request)
    if directory is not None:
        os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    received.append(os.open(os.devnull, os.O_RDONLY))
    # A descriptor may have arrived under the number that another one needs.
    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(numbers) + 1) for each in received]
    for each in received:
        os.close(each)
    for copy, number in zip(copies, [*numbers, 0], strict=True):
        os.dup2(copy, number)
        os.close(copy)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, orphan_signal)
    return list(arguments) if os.getppid() == parent else []


def _run_module(arguments: list[str]) -> int:
    """Do what `python -m` does, and return the exit status."""
    sys.argv = arguments
    try:
        runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)
    except SystemExit as stop:
        if isinstance(stop.code, int | None):
            return stop.code or 0
        sys.stderr.write(f"{stop.code}\n")
        return 1
    finally:
        threading._shutdown()  # type: ignore[attr-defined]  # as multiprocessing does
        atexit._run_exitfuncs()
    return 0


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
