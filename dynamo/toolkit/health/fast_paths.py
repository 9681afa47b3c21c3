"""The optimizations that a node runs without if its system or its installation lacks them."""

from collections.abc import Iterator

from dynamo.model.workers import node_of
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names

FAST_PATHS = {
    "nowait": (
        "Nonblocking disk reads are inactive on {nodes}, so a cold read delays every request",
        "If the data outgrows the memory, use Linux and a file system with `RWF_NOWAIT`, "
        "such as ext4, and allow the system call `preadv2`.",
    ),
    "memfd": (
        "Shared-memory reads are inactive on {nodes}, so every read is a request",
        "Use Linux, and allow the system call `memfd_create`.",
    ),
    "ngh2": (
        "The ngh2 server is inactive on {nodes}, so gRPC calls use the slower grpcio",
        "Install ngh2, unset `DYNAMO_GRPC_SERVER`, and restart the node.",
    ),
    "uvloop": (
        "uvloop is inactive on {nodes}, so the shared store uses asyncio's slower event loop",
        "Install uvloop, then close the store in every process.",
    ),
}
"""The problem and the remedy, by the name that nodes report."""


def check_fast_paths(cluster: ClusterReport) -> Iterator[Finding]:
    """Name each fast path that is inactive in any worker. Such a node is slower, but healthy."""
    hosts = [*cluster.of_workers.hosts()]
    for path, (problem, remedy) in FAST_PATHS.items():
        if nodes := {node_of(name) for name, host in hosts if path in host.inactive_fast_paths}:
            yield Finding("note", problem.format(nodes=format_names(sorted(nodes))), remedy)
