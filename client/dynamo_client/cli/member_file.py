"""`dynamo member plan|commit --config`: the nodes of a cluster.yml as the target."""

from collections.abc import Iterator, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from dynamo.config import LOCAL_ID, NodeConfig, digest_cluster_id
from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.candidates import describe_node
from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.membership.reconfiguration.targets import MemberView, list_omitted
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import SetMembers
from dynamo.model.types import NodeId
from dynamo.protocol import V_MEMBER_LISTS
from dynamo.toolkit.health.machines import is_loopback_only
from dynamo.toolkit.process.extras import format_install_line
from dynamo_client.cli import member_change
from dynamo_client.cli.cluster_report import fetch_cluster
from dynamo_client.cli.member_plan import describe_unstarted, fetch_view, show_plan
from dynamo_client.cli.output import print_text
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database


async def plan_file(db: Database, file: Path, removed: Sequence[str]) -> CommandResult:
    """Show the plan as if the operator had confirmed every removal."""
    command, view = await _read_command(db, file, removed)
    omitted = list_omitted(command, db.target() or db.ring())
    result = await show_plan(db, SetMembers(command.nodes, (*removed, *omitted)))
    notes = [f"`commit` needs --remove {','.join([*removed, *omitted])}"] if omitted else []
    notes += [f"`commit` refuses this file: {line}" for line in _find_reversals(command, view)]
    return result._replace(notes=(*result.notes, *notes))


async def commit_file(
    db: Database, file: Path, removed: Sequence[str], epoch: int | None, wait: bool
) -> CommandResult:
    command, view = await _read_command(db, file, removed)
    if reversals := [*_find_reversals(command, view)]:
        raise InvalidRequest(f"{file} may be outdated: {'. '.join(reversals)}")
    unstarted = describe_unstarted([each.node.name for each in command.nodes], view)
    print_text((), [f"warning: {line}" for line in unstarted])
    return await member_change.commit(db, *encode_command(command), epoch, wait)


def _find_reversals(command: SetMembers, view: MemberView) -> Iterator[str]:
    """Describe each removal or drain that the list would undo."""
    latest = list_nodes(view.latest)
    for node, _, _ in command.nodes:
        name = NodeId(node.name)
        if name not in latest and name in view.rings.ring.names:
            yield f"{name} is leaving; delete it from the file, or run `dynamo member cancel` first"
        elif name in latest and node.weight and not latest[name].member.weight:
            yield (
                f"{name} is drained; give it `weight: 0`, or refill it first with "
                f"`dynamo member commit weight {name} {node.weight:g}`"
            )


async def _read_command(
    db: Database, file: Path, removed: Sequence[str]
) -> tuple[SetMembers, MemberView]:
    if find_spec("yaml") is None:
        raise InvalidRequest(f"reading cluster.yml needs PyYAML; {format_install_line('node')}")
    from dynamo_client.cli.cluster_file import read_cluster_file

    identity, nodes = read_cluster_file(file)
    if not nodes:
        raise InvalidRequest(f"{file} has no nodes; list all members under `nodes`")
    if await db.active_protocol() < V_MEMBER_LISTS:
        raise InvalidRequest("--config needs protocol 16; run `dynamo upgrade finalize` first")
    view = await fetch_view(db)
    if problem := await _compare_identity(db, identity, nodes, view):
        raise InvalidRequest(f"{file} describes another cluster: {problem}; check it and --seeds")
    members = list_nodes(view.rings.ring) | list_nodes(view.latest)
    listed = []
    for node in nodes:
        settings, member = describe_node(node), members.get(node.name)
        if member is not None and settings.workers not in (0, member.workers):
            print_text((), [f"{node.name} changes its workers when it restarts with this file"])
        address, port = view.addresses.get(node.name, (node.address, node.port))
        if node.name in view.rings.ring.names and (address, port) != (node.address, node.port):
            note = f"{node.name} stays at {address}:{port} until it restarts with this file"
            print_text((), [note])
        # A running node would undo any other number of workers than that of its own processes.
        is_running = member is not None or node.name in view.candidates
        listed.append(settings._replace(workers=0) if is_running else settings)
    return SetMembers(tuple(listed), tuple(removed)), view


async def _compare_identity(
    db: Database, identity: dict[str, Any], nodes: Sequence[NodeConfig], view: MemberView
) -> str:
    """Return how a file differs from this cluster's. A clone may have its id, but not its name."""
    cluster, id = await fetch_cluster(db), identity.get("id")
    if identity.get("name") not in [status.cluster_name for _, status in cluster.statuses()]:
        return f"no member has the cluster.name {identity.get('name')!r}"
    if identity.get("partitions", view.latest.partitions) != view.latest.partitions:
        return f"this one has {view.latest.partitions} partitions"
    if id != LOCAL_ID:
        digests = {host.cluster_id_digest for _, host in cluster.hosts()}
        return "" if digest_cluster_id(str(id)) in digests else "no member has its cluster.id"
    ports = {name: each.settings.node.port for name, each in view.candidates.items()}
    ports |= {name: port for name, (_, port) in view.addresses.items()}
    known = [
        node for node in nodes if node.name in view.rings.ring.names or node.name in view.candidates
    ]
    is_same = (
        is_loopback_only(cluster) and known and all(ports.get(at.name) == at.port for at in known)
    )
    return "" if is_same else f"its id is `{LOCAL_ID}`, and its nodes have other addresses"
