"""Run a program with all its children, such as a web server and its workers, and fetch pages."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from timing.polling import poll

from dynamo_node.embedded.shared.sockets import SOCKET, connect_to
from dynamo_node.local.cluster_directory import LOCK

TIMEOUT_S = 90
LOG = "output.log"


@contextmanager
def process_group(command: Sequence[str], directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run the command in `directory`, with its output in the file LOG."""
    (directory / LOG).unlink(missing_ok=True)
    with (
        (directory / LOG).open("a") as log,
        subprocess.Popen(
            command,
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            start_new_session=True,
        ) as process,
    ):
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            print((directory / LOG).read_text()[-5000:])


def read_log(directory: Path) -> str:
    """Return the output so far, which must have no traceback."""
    text = (directory / LOG).read_text()
    assert "Traceback" not in text, text[text.index("Traceback") :][:5000]
    return text


def wait_for[T](probe: Callable[[], T]) -> T:
    """Return the probe's first true result. An OSError counts as false."""

    def try_probe() -> T | None:
        with suppress(OSError):
            return probe()
        return None

    return poll(try_probe, TIMEOUT_S)


def fetch(port: int, path: str = "/", body: bytes | None = None) -> str:
    url = f"http://127.0.0.1:{port}{path}"
    with build_opener(ProxyHandler({})).open(url, body, TIMEOUT_S) as response:
        return str(response.read().decode())


def fetch_many(port: int, count: int, path: str = "/", body: bytes | None = None) -> list[str]:
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda _: fetch(port, path, body), range(count)))


def find_holder(data: Path) -> int:
    """Return the process that runs a shared store, which has written its pid before it listens."""
    wait_for(lambda: connect_to(data / SOCKET)).close()
    return int((data / LOCK).read_text())


def is_running(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return not Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    return False


def kill_holder(data: Path, number: int = signal.SIGKILL) -> None:
    os.kill(pid := find_holder(data), number)
    wait_for(lambda: not is_running(pid))
