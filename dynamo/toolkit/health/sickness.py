"""Checks for members that half work: a bad disk, pauses and packet loss.

See design/security.md#sick-nodes.
"""

from collections.abc import Iterator

from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.util.quantities import format_elapsed

_MEANWHILE = "Stop no other node meanwhile."


def check_disk_health(cluster: ClusterReport) -> Iterator[Finding]:
    """Find disks that hang, fail or are slow, and stores that were moved aside."""
    for name, vitals in cluster.vitals():
        remedy = f"Check its volume, and the kernel log of its host. {_MEANWHILE}"
        if vitals.is_disk_hung:
            problem = f"a write has waited for {format_elapsed(vitals.disk_wait_s)}"
            yield Finding("warning", f"The disk of {name} is hung: {problem}", remedy, name)
        elif vitals.disk_error:
            problem = f"The disk of {name} fails writes: {vitals.disk_error}"
            yield Finding("warning", problem, remedy, name)
        elif vitals.is_disk_slow:
            yield Finding(
                "warning",
                f"The disk of {name} is slow: a sync takes {vitals.disk_sync_s * 1000:,.0f} ms",
                "Look for a failing drive, a throttled volume or another user of the disk. "
                + _MEANWHILE,
                name,
            )
        if vitals.quarantined:
            yield Finding(
                "warning",
                f"{name} has quarantined {format_names(vitals.quarantined)}, which may hold "
                "writes that no other node has",
                f"Stop {name} and run `dynamo-node recover` on its directory, or delete the "
                "quarantined store if its data is not needed. After a recovery, wait until the "
                "node has reinstated the items.",
                name,
            )


def check_pauses(cluster: ClusterReport) -> Iterator[Finding]:
    """Find processes that keep being stopped."""
    for name, vitals in cluster.vitals():
        if vitals.is_stuttering:
            remedy = "Look for CPU throttling, swapping or an overloaded hypervisor."
            if 2 * vitals.throttled_share > vitals.paused_share:
                remedy = (
                    "Its cgroup throttles it. Remove the CPU limit (`resources.limits.cpu`, "
                    "`CPUQuota` or `--cpus`), or raise it above one core for each worker."
                )
            yield Finding(
                "warning",
                f"{name} stutters: its process is paused {vitals.paused_share:.0%} of the time",
                f"{remedy} {_MEANWHILE}",
                name,
            )


def check_links(cluster: ClusterReport) -> Iterator[Finding]:
    """Find packet loss. A node is named as its cause if all its links suffer."""
    lossy, causes = cluster.find_lossy_links(), cluster.list_lossy()
    for name in causes:
        worst = max(share for pair, share in lossy.items() if name in pair)
        yield Finding(
            "warning",
            f"The links of {name} lose up to {worst:.0%} of their packets",
            f"Check the network interface, cable and switch port of its host. {_MEANWHILE}",
            name,
        )
    for (one, other), share in sorted(lossy.items()):
        if one not in causes and other not in causes:
            yield Finding(
                "warning",
                f"The link between {one} and {other} loses {share:.0%} of its packets",
                "Check the network between these hosts for errors and congestion.",
                one,
            )
