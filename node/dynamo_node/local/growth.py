"""`dynamo-node up --grow`: wait for the new nodes to join, then raise the tables' N.

Each step is chosen from the cluster's current topology, so an interrupted growth resumes. The nodes
raise the N of the system tables themselves (design/strong-tables.md#resizing).
"""

import asyncio
from collections.abc import Callable

from dynamo.config import ClusterConfig, TableConfig
from dynamo.membership.reconfiguration.system_replication import (
    DEFAULT_N,
    build_majority_options,
    find_required_sizes,
)
from dynamo.membership.topology import Topology
from dynamo.messages.admin.codec import build_request
from dynamo.messages.admin.commands import AlterTable
from dynamo.messages.membership import AdminResponse
from dynamo.model.system_tables import is_auxiliary
from dynamo.wire.tls import Credentials
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.local.secure import is_secured, root_files
from dynamo_node.network.tls import NodeTls, credentials_of
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.join import ask, fetch_topology

POLL_S = 0.1


async def grow(
    config: ClusterConfig, directory: ClusterDirectory, report: Callable[[str], None]
) -> None:
    """Return once the new nodes are members and have their copies; `report` gets each new step."""
    old = [node for node in config.nodes if node.name not in directory.added]
    tls, last_step = NodeTls.load(config.security, old[0].name), ""
    is_secure = is_secured(config, directory.path)
    admin = Credentials(root_files(directory.path)) if is_secure else credentials_of(tls)
    while True:
        try:
            step = await _advance(config, old[0].seed, len(old), tls, admin)
        except CannotStart as error:
            step = f"waiting for {old[0].name}: {error}"
        if step is None:
            return
        if step != last_step:
            report(last_step := step)
        await asyncio.sleep(POLL_S)


async def _advance(
    config: ClusterConfig, seed: str, old_size: int, tls: NodeTls | None, admin: Credentials | None
) -> str | None:
    """Send the commands that are due. Return what remains to be done, if anything."""
    topology = await fetch_topology(seed, config, tls)
    members = {member.node for member in topology.ring.members}
    if joining := [node.name for node in config.nodes if node.name not in members]:
        return f"waiting for {', '.join(joining)} to join"
    if topology.is_changing_ring:
        return f"waiting for a membership change: {topology.change}"
    n = min(DEFAULT_N, topology.ring.holders)
    capped = _list_capped_tables(topology, old_size, n)
    epoch = topology.epoch
    for table in capped:
        request = build_request(AlterTable(table.name, build_majority_options(n)), epoch)
        try:
            response = await ask(seed, config, request, AdminResponse, admin)
            epoch = response.epoch
            problem = response.text if response.verdict == "refused" else ""
        except CannotStart as error:  # such as a cluster whose own roles deny it
            problem = str(error)
        if problem:
            return f"waiting for `dynamo table alter {table.name} n={n}`, which failed: {problem}"
    required = find_required_sizes(topology.schema, topology.ring.holders)
    is_short = any(table.n < required.get(table.name, 0) for table in topology.schema.tables)
    if capped or is_short or topology.schema.before or topology.is_joint:
        return f"copying the tables to {n} replicas"
    return None


def _list_capped_tables(topology: Topology, old_size: int, n: int) -> list[TableConfig]:
    """Return the users' tables that were on every old node; a lower N was a choice."""
    tables = topology.schema.tables
    return [each for each in tables if old_size <= each.n < n and not is_auxiliary(each.name)]
