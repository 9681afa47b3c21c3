"""Runs each node in a network namespace on one bridge, for real packet loss. Requires root.

Node i has the data address 198.18.X.i and the control address 198.19.X.i. Traffic from a to b is
dropped silently by giving a a neighbour entry for b with an unused MAC address. This needs no
packet filter, which minimal kernels lack; only random loss does.
"""

import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.network.conditions import CLIENTS, NetworkConditions

UNUSED_MAC = "02:00:00:00:00:01"
HOST_OCTET = 254
"""Last byte of the host's addresses."""
COMMAND_S = 10.0
CLONE_NEWNET = 0x40000000
TRUST_NETWORK = ("env", "DYNAMO_NODE_ALLOW_UNAUTHENTICATED=1")
"""Only this machine reaches the namespaces."""

PROXY_ONLY_FAULTS = ("slow",)
"""Faults that need a proxy."""


class NamespaceError(CannotMeasure):
    """A network namespace could not be set up or changed."""


class Namespaces:
    def __init__(self, conditions: NetworkConditions, names: Sequence[str], port: int) -> None:
        number = os.getpid() % 250
        self._conditions, self._names = conditions, list(names)
        self._bridge = f"dynchaos{number}"
        self._data, self._control = f"198.18.{number}", f"198.19.{number}"
        self._blocked: set[tuple[str, str]] = set()
        self.addresses = {
            name: NodeAddress(
                address=self._address(name),
                port=port + i,
                listen_address="0.0.0.0",
                listen_port=port + i,
                control=f"{self._control}.{i + 1}",
                prefix=("ip", "netns", "exec", self._namespace(name), *TRUST_NETWORK),
            )
            for i, name in enumerate(self._names)
        }

    async def __aenter__(self) -> Namespaces:
        try:
            self._create()
        except BaseException:
            self._remove()
            raise
        self._conditions.changed = self._apply_conditions
        return self

    async def __aexit__(self, *_: object) -> None:
        self._remove()

    def lose_packets(self, name: str, percent: int) -> None:
        """Drop a share of the packets that a node sends and receives; 0 ends that. Needs nft.

        The rule is on the node's interface at the bridge, where neither end's TCP notices it. Call
        this within `own_network`, so that the host's firewall stays as it is.
        """
        port = f"{self._bridge[3:]}v{self._names.index(name) + 1}"
        rules = [
            f"chain {hook} {{ type filter hook {hook} priority 0; {side} {port} "
            f"ip saddr {self._data}.0/24 numgen random mod 100 <= {percent - 1} drop; }}"
            for hook, side in (("prerouting", "iifname"), ("postrouting", "oifname"))
        ]
        lines = ["table bridge loss", "delete table bridge loss"]
        if percent:
            lines += ["table bridge loss {", *rules, "}"]
        _run_batch(["nft", "-f", "-"], lines)

    def _create(self) -> None:
        """Create the bridge and namespaces, first removing any left by a killed run."""
        self._remove()
        self._create_bridges()
        for number, name in enumerate(self._names, 1):
            namespace, outer = self._namespace(name), f"{self._bridge[3:]}v{number}"
            run_ip(
                [
                    f"netns add {namespace}",
                    f"link add {outer} type veth peer name eth0 netns {namespace}",
                    f"link set {outer} master {self._find_bridge(name)} up",
                ]
            )
            inside = [
                "link set lo up",
                f"addr add {self._data}.{number}/24 dev eth0",
                f"addr add {self._control}.{number}/24 dev eth0",
                "link set eth0 up",
            ]
            run_ip(inside, namespace)

    def _create_bridges(self) -> None:
        on_host = [
            f"link add {self._bridge} type bridge",
            f"addr add {self._data}.{HOST_OCTET}/24 dev {self._bridge}",
            f"addr add {self._control}.{HOST_OCTET}/24 dev {self._bridge}",
            f"link set {self._bridge} up",
        ]
        run_ip(on_host)

    def _find_bridge(self, name: str) -> str:
        return self._bridge

    def _remove(self) -> None:
        for number, name in enumerate(self._names, 1):
            outer = f"{self._bridge[3:]}v{number}"  # deleting the namespace would free it too late
            subprocess.run(["ip", "link", "del", outer], capture_output=True)
            subprocess.run(["ip", "netns", "del", self._namespace(name)], capture_output=True)
        subprocess.run(["ip", "link", "del", self._bridge], capture_output=True)

    def _apply_conditions(self) -> None:
        """Update the neighbour entries to match the current conditions."""
        endpoints = [*self._names, CLIENTS]
        blocked = set()
        for a in endpoints:
            for b in endpoints:
                if a != b and (self._conditions.link(a, b).held or self._conditions.link(a, b).cut):
                    blocked.add((a, b))
        for sender in endpoints:
            lines = [
                *(
                    f"neigh del {self._entry(sender, b)}"
                    for a, b in sorted(self._blocked - blocked)
                    if a == sender
                ),
                *(
                    f"neigh replace {self._entry(sender, b)} lladdr {UNUSED_MAC} nud permanent"
                    for a, b in sorted(blocked - self._blocked)
                    if a == sender
                ),
            ]
            if lines:
                run_ip(lines, None if sender == CLIENTS else self._namespace(sender))
        self._blocked = blocked

    def _entry(self, sender: str, receiver: str) -> str:
        device = self._bridge if sender == CLIENTS else "eth0"
        return f"{self._address(receiver)} dev {device}"

    def _address(self, endpoint: str) -> str:
        last = HOST_OCTET if endpoint == CLIENTS else self._names.index(endpoint) + 1
        return f"{self._data}.{last}"

    def _namespace(self, name: str) -> str:
        return f"{self._bridge}-{name}"


def can_create_namespaces() -> bool:
    """Return whether this process may create namespaces and bridges."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return False
    namespace, bridge = f"dyntry{os.getpid()}", f"dyntry{os.getpid() % 10_000}"
    try:
        run_ip([f"netns add {namespace}", f"link add {bridge} type bridge"])
    except NamespaceError:
        return False
    finally:
        subprocess.run(["ip", "netns", "del", namespace], capture_output=True)
        subprocess.run(["ip", "link", "del", bridge], capture_output=True)
    return True


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread, and whatever it starts, to a new network namespace with only loopback."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as original:
        if libc.unshare(CLONE_NEWNET):
            reason = os.strerror(ctypes.get_errno())
            raise NamespaceError(f"cannot create a network namespace: {reason}; run this as root")
        try:
            run_ip(["link set lo up"])
            yield
        finally:
            libc.setns(original.fileno(), CLONE_NEWNET)


def run_ip(lines: Sequence[str], namespace: str | None = None) -> None:
    _run_batch(["ip", *(("-n", namespace) if namespace else ()), "-batch", "-"], lines)


def _run_batch(command: Sequence[str], lines: Sequence[str]) -> None:
    result = subprocess.run(
        command, input="\n".join([*lines, ""]), text=True, capture_output=True, timeout=COMMAND_S
    )
    if result.returncode:
        raise NamespaceError(f"{command[0]} {lines[0]}: {result.stderr.strip()}")
