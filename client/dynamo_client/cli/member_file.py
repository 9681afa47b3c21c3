"""`dynamo member plan|commit --config`: the nodes of a cluster.yml as the target."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from dynamo.config import LOCAL_ID, ClusterConfig, digest_cluster_id
from dynamo.errors import DynamoError, InvalidRequest
from dynamo.membership.reconfiguration.candidates import describe_node
from dynamo.membership.reconfiguration.plan import RingNode, list_nodes
from dynamo.membership.reconfiguration.targets import MemberView, list_omitted
from dynamo.membership.topology import Topology
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import SetMembers
from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.toolkit.health.machines import is_loopback_only
from dynamo.toolkit.health.reports import HostFacts
from dynamo.toolkit.process.extras import format_install_line
from dynamo.util.addresses import format_address
from dynamo_client.backups.restoring.restore_control import fetch_topology
from dynamo_client.cli import member_change
from dynamo_client.cli.cluster_report import fetch_cluster
from dynamo_client.cli.file_differences import compare_file
from dynamo_client.cli.member_plan import describe_unstarted, fetch_view, show_plan
from dynamo_client.cli.output import DONE, NOT_APPLIED, print_text
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

ATTEMPTS = 3
"""New nodes that join by themselves can overtake a commit, which then checks the file again."""


class _Request(NamedTuple):
    """A file that has passed the checks, and the cluster before the change."""

    config: ClusterConfig
    command: SetMembers
    view: MemberView
    topology: Topology
    hosts: dict[str, HostFacts]


async def plan_file(db: Database, file: Path, removed: Sequence[str]) -> CommandResult:
    """Show the plan as if the operator had confirmed every removal."""
    config, command, view, topology, hosts = await _read_request(db, file, removed)
    omitted = list_omitted(command, db.target() or db.ring())
    result = await show_plan(db, SetMembers(command.nodes, (*removed, *omitted)))
    notes = [f"`commit` needs --remove {','.join([*removed, *omitted])}"] if omitted else []
    notes += [f"`commit` refuses this file: {line}" for line in _find_reversals(command, view)]
    differences = compare_file(config, topology, hosts)
    summary, *lines = [*result.lines, *differences.format()]
    lines.insert(
        0,
        summary.replace("no change:", "no change of members:")
        if differences.unapplied
        else summary,
    )
    return CommandResult(DONE, result.json | differences._asdict(), lines, (*result.notes, *notes))


async def commit_file(
    db: Database,
    file: Path,
    removed: Sequence[str],
    epoch: int | None,
    wait: bool,
    *,
    accepts_loss: bool = False,
) -> CommandResult:
    """Commit the file's members. The result is a failure if the file has other edits."""
    for _ in range(ATTEMPTS):
        config, command, view, topology, hosts = await _read_request(db, file, removed)
        if reversals := [*_find_reversals(command, view)]:
            raise InvalidRequest(f"{file} may be outdated: {'. '.join(reversals)}")
        unstarted = describe_unstarted([each.node.name for each in command.nodes], view)
        print_text((), [f"warning: {line}" for line in unstarted])
        result = await member_change.commit(
            db, *encode_command(command), epoch, wait, accepts_loss=accepts_loss
        )
        is_overtaken = result.json["epoch"] > view.rings.ring.epoch
        if epoch is not None or not (
            is_overtaken and result.json["verdict"] in ("lost", "refused")
        ):
            break
    if result.status != DONE:
        return result
    if wait:
        with suppress(DynamoError):  # A slow node must not make a finished change look failed.
            topology = await fetch_topology(db)
            hosts |= dict((await fetch_cluster(db)).hosts())
    differences = compare_file(config, topology, hosts)
    lines, status = [result.json["text"], *differences.format()], DONE
    if differences.unapplied:
        outcome = "complete" if wait else "accepted"
        lines.append(f"the change of members is {outcome}, but {file} is not fully applied")
        status = NOT_APPLIED
    elif wait:
        lines.append(member_change.COMPLETE)
    return CommandResult(status, result.json | differences._asdict(), lines, result.notes)


def _find_reversals(command: SetMembers, view: MemberView) -> Iterator[str]:
    """Describe each removal or drain that the list would undo, unless failures require that."""
    known = list_nodes(view.rings.ring) | list_nodes(view.latest)
    latest = list_nodes(view.latest)
    for node, _, _ in command.nodes:
        name = NodeId(node.name)
        if name not in known or _is_needed(known[name], command, view):
            continue
        if name not in latest:
            address = format_address(*view.addresses[name])
            remedy = f"`dynamo member commit join {name} --address {address}`"
            if view.rings.removes(name):
                remedy = "`dynamo member cancel`"
            yield f"{name} is leaving; delete it from the file, or keep it first with {remedy}"
        elif node.weight and not latest[name].member.weight:
            yield (
                f"{name} is drained; give it `weight: 0`, or refill it first with "
                f"`dynamo member commit weight {name} {node.weight:g}`"
            )


def _is_needed(node: RingNode, command: SetMembers, view: MemberView) -> bool:
    """Return whether the list removes unreachable members of a node's region, and would have too
    few for N without the leaving and drained ones."""
    peers = {name: at for name, at in list_nodes(view.latest).items() if at.region == node.region}
    if not any(name in peers and name in view.down for name in command.removed):
        return False
    holders = [name for name, at in peers.items() if at.member.weight]
    remaining = {*holders}.difference(command.removed)
    added = [at for at in command.nodes if at.node.name not in view.rings.members]
    region = view.rings.region_of(node.member.node)
    return len(remaining) + len(added) < (region or view.latest).n_max


async def _read_request(db: Database, file: Path, removed: Sequence[str]) -> _Request:
    if find_spec("yaml") is None:
        raise InvalidRequest(f"reading cluster.yml needs PyYAML; {format_install_line('node')}")
    from dynamo_client.cli.cluster_file import read_cluster_file

    config = read_cluster_file(file)
    view, cluster = await fetch_view(db), await fetch_cluster(db)
    if problem := _compare_identity(config, cluster, view):
        raise InvalidRequest(f"{file} describes another cluster: {problem}; check it and --seeds")
    topology, hosts = await fetch_topology(db), dict(cluster.hosts())
    _require_known(removed, topology, hosts.values())
    members = list_nodes(view.rings.ring) | list_nodes(view.latest)
    listed = []
    for node in config.nodes:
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
    return _Request(config, SetMembers(tuple(listed), tuple(removed)), view, topology, hosts)


def _require_known(removed: Sequence[str], topology: Topology, hosts: Iterable[HostFacts]) -> None:
    """Refuse a name that was never a member: the command may have reached a second cluster."""
    members = [*group_by_node(topology.members)]
    known = {*members, *(name for host in hosts for name in host.former_members)}
    if not (unknown := ", ".join(name for name in removed if name not in known)):
        return
    raise InvalidRequest(
        f"--remove: this cluster knows no present or former member {unknown}; its members are "
        f"{format_names(members)}. Check the names and --seeds. If these are new nodes, they have "
        "founded a second cluster: keep the old nodes, and start the new ones again on empty "
        "directories, with --join or DYNAMO_NODE_JOIN"
    )


def _compare_identity(config: ClusterConfig, cluster: ClusterReport, view: MemberView) -> str:
    """Return how a file differs from this cluster's. A clone may have its id, but not its name."""
    if config.name not in [status.cluster_name for _, status in cluster.statuses()]:
        return f"no member has the cluster.name {config.name!r}"
    if config.partitions != view.latest.partitions:
        return f"this one has {view.latest.partitions} partitions, not {config.partitions}"
    if config.id != LOCAL_ID:
        digests = {host.cluster_id_digest for _, host in cluster.hosts()}
        return "" if digest_cluster_id(config.id) in digests else "no member has its cluster.id"
    ports = {name: each.settings.node.port for name, each in view.candidates.items()}
    ports |= {name: port for name, (_, port) in view.addresses.items()}
    known = [
        at for at in config.nodes if at.name in view.rings.ring.names or at.name in view.candidates
    ]
    is_same = (
        is_loopback_only(cluster) and known and all(ports.get(at.name) == at.port for at in known)
    )
    return "" if is_same else f"its id is `{LOCAL_ID}`, and its nodes have other addresses"
