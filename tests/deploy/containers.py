"""A minimal container engine, from network, mount and UTS namespaces. Needs root.

Every container gets a new IP address on a private bridge, which has no route to the host. Names
resolve only through a shared /etc/hosts. Commands run as the image's user, on this checkout's code.
"""

import asyncio
import os
import secrets
import shlex
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count
from pathlib import Path

from deploy_files import run_tool
from processes.cluster_process import ENVIRONMENT

from dynamo.toolkit.process.child import ChildProcess, tie_to_parent

UID = 10001
OPT_LAYERS = "lowerdir=/opt,upperdir=/var/lib/.upper,workdir=/var/lib/.work"
SUBNET, IPV6_PREFIX = "198.18.0", "fd00:18::"
DEADLINE_S = 120.0
POLL_S = 0.5
_AS_USER = (
    "setpriv",
    f"--reuid={UID}",
    f"--regid={UID}",
    "--clear-groups",
    "--pdeathsig=keep",
    # The checkout and its interpreter may be in root's home. Writing is still restricted.
    "--inh-caps=+dac_read_search",
    "--ambient-caps=+dac_read_search",
)
_PROGRAMS = str(Path(sys.executable).parent)


async def eventually(check: Callable[[], Awaitable[object]], what: str) -> None:
    """Poll an expensive check until it returns something true."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + DEADLINE_S
    while not await check():
        assert loop.time() < deadline, f"not within {DEADLINE_S:g} s: {what}"
        await asyncio.wait([loop.create_future()], timeout=POLL_S)


class Container:
    """A network namespace with mounts and an environment, and the processes started in it."""

    def __init__(self, namespace: str, address: str, setup: str, env: Mapping[str, str]) -> None:
        self.namespace, self.address, self._setup = namespace, address, setup
        path = f"{_PROGRAMS}:{os.environ['PATH']}"
        self._env = {**ENVIRONMENT, "PATH": path, "PYTHONDONTWRITEBYTECODE": "1", **env}
        self._env = {k: v for k, v in self._env.items() if not k.lower().endswith("_proxy")}
        self.processes: list[ChildProcess] = []
        self.log: list[str] = []

    def start(self, command: Sequence[str], out: list[str] | None = None) -> ChildProcess:
        """Start a process. Its stdout goes to `out`, if given, and everything else to `log`."""
        ip = shutil.which("ip") or "ip"
        enter = (ip, "netns", "exec", self.namespace, "unshare", "--mount", "--uts")
        script = ("sh", "-ec", f'{self._setup}\nexec "$@"', "sh")
        process = ChildProcess(
            tie_to_parent([*enter, *script, *_AS_USER, *command]),
            on_stderr=self.log.append,
            on_stdout=None if out is None else out.append,
            line_bytes=sys.maxsize,
            env=self._env,
        )
        self.processes.append(process)
        return process

    async def run(self, *command: str) -> tuple[int, str]:
        """Run a command to its end; return its exit status and stdout."""
        out: list[str] = []
        return await asyncio.wait_for(self.start(command, out).wait(), DEADLINE_S), "\n".join(out)

    async def check(self, *command: str) -> str:
        """Run a command that must succeed; return its stdout."""
        status, out = await self.run(*command)
        assert status == 0, "\n".join([shlex.join(command), out, *self.log[-20:]])
        return out

    async def succeeds(self, *command: str) -> bool:
        return (await self.run(*command))[0] == 0


class Engine:
    """Creates and removes containers. Use it with `async with`."""

    def __init__(self, root: Path) -> None:
        self.root, self._switch = root, f"dyndeploy-{secrets.token_hex(4)}"
        self._numbers = count(1)
        self.uses_ipv6 = False
        """Whether new containers get only an IPv6 address."""
        self.containers: dict[str, Container] = {}
        self._names: dict[str, Sequence[str]] = {}
        self._etc = root / "etc"

    async def __aenter__(self) -> Engine:
        self._etc.mkdir()
        shutil.copy("/etc/ld.so.cache", self._etc)
        (self._etc / "nsswitch.conf").write_text("hosts: files\n")
        (self._etc / "host.conf").write_text("multi on\n")
        run_tool("ip", "netns", "add", self._switch)
        run_tool("ip", "-n", self._switch, "link", "add", "br0", "up", "type", "bridge")
        return self

    async def __aexit__(self, *error: object) -> None:
        for name, container in list(self.containers.items()):
            print(f"--- {name}", *container.log[-15:], sep="\n")
            await self.remove(name, signal.SIGKILL)
        run_tool("ip", "netns", "del", self._switch)
        shutil.rmtree(self.root / "volumes", ignore_errors=True)

    def volume(self, name: str) -> Path:
        """Return a directory that the image's user owns, creating it if necessary."""
        path = self.root / "volumes" / name
        path.mkdir(parents=True, exist_ok=True)
        os.chown(path, UID, UID)
        return path

    def create(
        self,
        hostname: str,
        mounts: Mapping[str, Path] = {},
        env: Mapping[str, str] = {},
        names: Sequence[str] = (),
        directory: str = "/",
    ) -> Container:
        """`mounts` maps paths under /etc, /opt or /var/lib to their sources. The container's
        address resolves from `names`, or else from its host name."""
        assert hostname not in self.containers
        number = next(self._numbers)
        namespace = f"{self._switch}-{number}"
        address = f"{IPV6_PREFIX}{number}" if self.uses_ipv6 else f"{SUBNET}.{number}"
        prefix = f"{address}/64 nodad" if self.uses_ipv6 else f"{address}/24"
        run_tool("ip", "netns", "add", namespace)
        veth = f"link add v{number} up master br0 type veth peer name eth0 netns {namespace}"
        run_tool("ip", "-n", self._switch, *veth.split())
        inside = f"link set lo up\naddr add {prefix} dev eth0\nlink set eth0 up"
        run_tool("ip", "-n", namespace, "-batch", "-", stdin=inside)
        setup = [
            ["hostname", hostname],
            ["mount", "-t", "tmpfs", "-o", "mode=755", "none", "/var/lib"],
            # An overlay, because Python itself may be installed in /opt.
            ["mkdir", "/var/lib/.upper", "/var/lib/.work"],
            ["mount", "-t", "overlay", "-o", OPT_LAYERS, "none", "/opt"],
            ["mount", "--bind", self._etc, "/etc"],
        ]
        for target, source in sorted(mounts.items()):
            assert target.startswith(("/etc/", "/opt/", "/var/lib/")), target
            setup += [
                ["mkdir", "-p", target if source.is_dir() else Path(target).parent],
                ["true" if source.is_dir() else "touch", target],
                ["mount", "--bind", source, target],
            ]
        setup.append(["cd", directory])
        script = "\n".join(shlex.join(map(str, line)) for line in setup)
        container = self.containers[hostname] = Container(namespace, address, script, env)
        self._names[hostname] = names or [hostname]
        self._publish_names()
        return container

    async def remove(self, hostname: str, how: signal.Signals = signal.SIGTERM) -> int | None:
        """Stop a container and give up its address. Return its first process's exit status."""
        container = self.containers.pop(hostname)
        for process in container.processes:
            process.signal(how)
        statuses = [await asyncio.wait_for(each.wait(), DEADLINE_S) for each in container.processes]
        run_tool("ip", "netns", "del", container.namespace)
        self._publish_names()
        return next(iter(statuses), None)

    def _publish_names(self) -> None:
        lines = [
            f"{container.address} {name}\n"
            for hostname, container in self.containers.items()
            for name in self._names[hostname]
        ]
        (self._etc / "hosts.new").write_text("".join(["127.0.0.1 localhost\n", *lines]))
        (self._etc / "hosts.new").replace(self._etc / "hosts")
