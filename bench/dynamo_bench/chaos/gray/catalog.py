"""The faults of a gray-failure run, and what each needs. The sick node is n2.

    restart, kill      SIGTERM and an immediate start; SIGKILL
    freeze, stutter    SIGSTOP, throughout or in turns of 200 ms
    disk-slow          each sync takes 300 ms
    disk-hung          no sync returns
    disk-failing       each sync fails with EIO
    loss               10 % of its packets are dropped, in both directions
    one-way            its packets to its peers are dropped
    one-peer           it is cut off from n1
    no-peers           it is cut off from all its peers
    no-clients         it is cut off from the clients and the gateway
    clock-ahead        its wall clock is ten minutes ahead; `clock-behind` is the opposite

With the suffix `+table`, `+user` or `+ring`, an administrator creates a table or a user, or adds a
node, two seconds into the fault. `+user` runs last, on a secured cluster.

In the other faults, another client misbehaves:

    bulk, scan         it sends batches, or scans
    hot-key            it writes a single strong item
    large-values       it writes values of 1 MB
    siblings           it writes without a context
    overload           it measures the capacity for strong puts, and then sends three times as many
"""

import shutil
from collections.abc import Iterable
from typing import NamedTuple

from dynamo_bench.chaos.load.neighbour import NEIGHBOURS
from dynamo_bench.chaos.schedule import DISK_KINDS
from dynamo_bench.harness.network.namespaces import can_create_namespaces
from dynamo_bench.harness.sickness import clock, disk

PROCESS = ("restart", "kill", "freeze", "stutter")
NETWORK = ("loss", "one-way", "one-peer", "no-peers", "no-clients")
CLOCK = ("clock-ahead", "clock-behind")
NODE_FAULTS = (*PROCESS, *DISK_KINDS, *NETWORK, *CLOCK)
OVERLOAD = "overload"
CLIENT_FAULTS = (*NEIGHBOURS, OVERLOAD)
CHANGES = ("table", "user", "ring")
DEFAULT_FAULTS = (
    *NODE_FAULTS,
    "no-peers+table",
    "disk-hung+table",
    "one-way+user",
    "freeze+ring",
    *CLIENT_FAULTS,
)
"""The clients' faults come last, because they leave data that would slow down the others."""


class GrayFault(NamedTuple):
    kind: str
    change: str = ""
    """What an administrator changes meanwhile, if anything."""

    @property
    def name(self) -> str:
        return f"{self.kind}+{self.change}" if self.change else self.kind

    @property
    def etcd_exemption(self) -> str:
        """Why etcd is not measured under this fault; empty if it is."""
        if self.change:
            return "the change is dynamo-kv's own; see the row of the fault alone"
        if self.kind in CLOCK:
            return "a Go program reads the clock without libc, so libfaketime cannot shift it"
        if self.kind == OVERLOAD:
            return "its Python client saturates before the servers do"
        return "it keeps no siblings" if self.kind == "siblings" else ""


def parse_faults(names: Iterable[str]) -> list[GrayFault]:
    """Parse KIND or KIND+CHANGE. Raises ValueError."""
    faults = []
    for name in names:
        kind, plus, change = name.strip().partition("+")
        if kind not in (*NODE_FAULTS, *CLIENT_FAULTS):
            known = ", ".join((*NODE_FAULTS, *CLIENT_FAULTS))
            raise ValueError(f"no such fault with --gray: {name!r}; use {known}")
        if plus and (change not in CHANGES or kind not in NODE_FAULTS):
            raise ValueError(
                f"no such fault with --gray: {name!r}; a node's fault may be followed by "
                + ", ".join(f"+{each}" for each in CHANGES)
            )
        faults.append(GrayFault(kind, change))
    return faults


def find_missing_support(kind: str) -> str:
    """Return what this machine lacks to inject a fault; empty if nothing."""
    if kind in DISK_KINDS and not disk.can_fault_disks():
        return disk.UNSUPPORTED
    if kind in CLOCK and clock.find_faketime() is None:
        return clock.UNSUPPORTED
    if kind in NETWORK and not can_create_namespaces():
        return "network faults need root and iproute2"
    if kind == "loss" and shutil.which("nft") is None:
        return "packet loss needs nft: apt-get install nftables"
    return ""
