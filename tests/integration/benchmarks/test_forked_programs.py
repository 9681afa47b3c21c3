"""A forked program behaves like a new process, and does not outlive its harness."""

import os
import signal
import sys
from pathlib import Path

import pytest
from processes.cluster_process import ENVIRONMENT, NODE_COMMAND, ClusterProcess, Program, run, until

from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness import forks

pytestmark = [pytest.mark.slow, pytest.mark.integration]

PROBE = """
import os, sys
if __name__ == "__main__":
    print(os.getcwd(), os.environ["GREETING"], sys.argv[1], "probe" in sys.modules)
    os.write(int(sys.argv[2]), b"passed")
    sys.exit("refused")
"""
HARNESS = """
import signal, sys
from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness import forks

forks.PROGRAMS["http.server"] = ()
print(forks.ForkedProcess(python_command("http.server", "--bind=127.0.0.1", "0")).pid, flush=True)
signal.pause()
"""


def read_command_line(pid):
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@pytest.mark.parametrize("has_thread", [False, True])
async def test_it_gets_its_directory_variables_and_descriptors(tmp_path, monkeypatch, has_thread):
    """If the imports start a thread, a fork could inherit a held lock."""
    thread = (
        "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()"
        * has_thread
    )
    (tmp_path / "probe.py").write_text(f"{thread}\n{PROBE}")
    monkeypatch.setitem(forks.PROGRAMS, "probe", ("probe",))
    env = ENVIRONMENT | {"PYTHONPATH": f"{tmp_path}:{ENVIRONMENT['PYTHONPATH']}"}
    for greeting in ("hello", "again"):
        out, err, (reader, writer) = [], [], os.pipe()
        process = forks.ForkedProcess(
            python_command("probe", "two words", str(writer)),
            on_stdout=out.append,
            on_stderr=err.append,
            pass_fds=[writer],
            cwd=tmp_path,
            env=env | {"GREETING": greeting},
        )
        os.close(writer)
        assert await process.wait() == 1
        assert (out, err[-1]) == ([f"{tmp_path} {greeting} two words {not has_thread}"], "refused")
        assert os.read(reader, 99) == b"passed"
        os.close(reader)


async def test_it_ends_with_a_killed_harness():
    harness = Program(sys.executable, "-c", HARNESS)
    await until(lambda: harness.out or harness.status is not None, "the fork starts")
    (pid,) = harness.out
    assert b"fork_server" in read_command_line(pid)
    (parent,) = Path(f"/proc/{harness.pid}/task/{harness.pid}/children").read_text().split()  # noqa: ASYNC240
    os.kill(int(parent), signal.SIGKILL)
    await until(lambda: not read_command_line(pid), "the fork ends")
    await harness.ended()


async def test_up_forks_its_nodes_and_restarts_them_as_new_processes(tmp_path):
    async with ClusterProcess(tmp_path / "data", 2) as cluster:
        lines = {
            read_command_line(pid) for pid in (cluster.up.pid, *map(cluster.pid, ["n1", "n2"]))
        }
        assert len(lines) == 1
        await cluster.until_serving(not_by=cluster.kill("n2"))
        assert b"--name\0n2" in read_command_line(cluster.pid("n2"))
        assert await cluster.stop(signal.SIGKILL) == -signal.SIGKILL
        await until(lambda: not any(map(cluster.pid, cluster.names)), "the nodes stop cleanly")


async def test_its_cpu_time_is_counted():
    before_s = forks.Fork.ended_cpu_s
    assert (await run(*NODE_COMMAND, "--version")).status == 0
    assert forks.Fork.ended_cpu_s > before_s
