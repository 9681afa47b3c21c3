"""`dynamo member plan|commit|cancel|force` and `dynamo transfers`."""

from typing import Annotated, Any

import typer

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
from dynamo.membership.reconfiguration.plan import (
    ChangePlan,
    Hosts,
    Join,
    Leave,
    MemberChange,
    Replace,
    Weight,
    plan_change,
    with_default_host,
)
from dynamo.membership.reconfiguration.system_replication import find_holders_without
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import (
    CancelChange,
    JoinNode,
    LeaveNode,
    MemberCommand,
    NewNode,
    ReplaceNode,
    SetHosts,
    SetWeight,
)
from dynamo.model.types import NodeId
from dynamo.model.workers import WORKERS_MAX
from dynamo.ring import Member
from dynamo.ring.hosts import Location
from dynamo_client._cluster.seeds import parse_seeds
from dynamo_client._cluster.view import View
from dynamo_client.cli import member_change
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE
from dynamo_client.cli.plan_space import describe_space
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.cli.usage import MemberGroup
from dynamo_client.database import Database

member = typer.Typer(
    cls=MemberGroup,
    help="Add, remove, replace or reweight nodes, or set their hosts.",
    no_args_is_help=True,
)
plan = typer.Typer(
    help="Show what a membership change would move and whether it fits, without applying it.",
    no_args_is_help=True,
)
commit = typer.Typer(
    help="Apply a membership change. Exit status: 0 decided (data starts moving), 1 not decided.",
    no_args_is_help=True,
)
member.add_typer(plan, name="plan")
member.add_typer(commit, name="commit")
app.add_typer(member, name="member")

Node = Annotated[str, typer.Argument(metavar="NODE", help="A member's name.")]
NewName = Annotated[str, typer.Argument(metavar="NEW", help="The joining node's name.")]
Host = Annotated[
    str,
    typer.Option(
        metavar="H",
        help="Host for replica placement (default: that of a member with the same address, "
        "or else the node's name).",
    ),
]
Zone = Annotated[str, typer.Option(metavar="Z", help="Zone for replica placement.")]
RegionOption = Annotated[
    str, typer.Option(metavar="R", help="The joining node's region, if the cluster has several.")
]
WeightOption = Annotated[
    float, typer.Option(metavar="X", help="Share of the data relative to others.")
]
WeightArgument = Annotated[
    float, typer.Argument(metavar="X", help="Relative to others; 0 drains it.")
]
Address = Annotated[str, typer.Option(metavar="HOST:PORT", help="The joining node's address.")]
PlannedAddress = Annotated[
    str, typer.Option(metavar="HOST:PORT", help="The joining node's address, to derive its host.")
]
Locations = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="NODE=[ZONE/]HOST",
        help="A member and its host; without ZONE it keeps its zone. Others stay unchanged.",
    ),
]
OnEpoch = Annotated[
    int | None,
    typer.Option("--epoch", metavar="E", help="Fail unless the ring still has this epoch."),
]
WorkersOption = Annotated[
    int | None,
    typer.Option(
        metavar="K",
        min=1,
        max=WORKERS_MAX,
        help="The workers with which it enters the ring (default: 1, or those of the replaced "
        "node). If its own setting differs, it moves its data again afterwards.",
    ),
]
Wait = Annotated[bool, typer.Option("--wait", help="Wait until the data has moved.")]


@plan.command(name="join")
def plan_join(
    context: typer.Context,
    node: NewName,
    host: Host = "",
    zone: Zone = "",
    weight: WeightOption = 1.0,
    address: PlannedAddress = "",
    region: RegionOption = "",
) -> None:
    """Plan adding a node."""
    _show_plan(context, Join(_build_member(node, host, zone, weight), region), address)


@plan.command(name="leave")
def plan_leave(context: typer.Context, node: Node) -> None:
    """Plan removing a node."""
    _show_plan(context, Leave(NodeId(node)))


@plan.command(name="replace")
def plan_replace(
    context: typer.Context,
    dead: Node,
    node: NewName,
    host: Host = "",
    zone: Zone = "",
    weight: WeightOption = 1.0,
    address: PlannedAddress = "",
) -> None:
    """Plan replacing a dead node, even during another change."""
    _show_plan(context, Replace(NodeId(dead), _build_member(node, host, zone, weight)), address)


@plan.command(name="weight")
def plan_weight(context: typer.Context, node: Node, share: WeightArgument) -> None:
    """Plan changing a node's share of the data."""
    _show_plan(context, Weight(NodeId(node), share))


@plan.command(name="hosts")
def plan_hosts(context: typer.Context, locations: Locations = None) -> None:
    """Plan changing the hosts and zones of members."""
    _show_plan(context, Hosts(_parse_locations(locations or [])))


@commit.command(name="join")
def commit_join(
    context: typer.Context,
    node: NewName,
    address: Address,
    host: Host = "",
    zone: Zone = "",
    weight: WeightOption = 1.0,
    epoch: OnEpoch = None,
    wait: Wait = False,
    region: RegionOption = "",
    workers: WorkersOption = None,
) -> None:
    """Add a node. Start it with `dynamo-node run --join` first."""
    joiner = NewNode(node, host, zone, weight, *_parse_address(address))
    _commit(context, JoinNode(joiner, region, workers or 0), epoch, wait)


@commit.command(name="leave")
def commit_leave(
    context: typer.Context, node: Node, epoch: OnEpoch = None, wait: Wait = False
) -> None:
    """Remove a node. Stop it once its data has moved."""
    _commit(context, LeaveNode(node), epoch, wait)


@commit.command(name="replace")
def commit_replace(
    context: typer.Context,
    dead: Node,
    node: NewName,
    address: Address,
    host: Host = "",
    zone: Zone = "",
    weight: WeightOption = 1.0,
    epoch: OnEpoch = None,
    wait: Wait = False,
    workers: WorkersOption = None,
) -> None:
    """Replace a dead node.

    NODE may be a node that died while joining, or any member that is not leaving. A replacement is
    the only change that is allowed while another membership change is in progress. That other
    change then continues with NEW in place of NODE.
    """
    successor = NewNode(node, host, zone, weight, *_parse_address(address))
    _commit(context, ReplaceNode(dead, successor, workers=workers or 0), epoch, wait)


@commit.command(name="weight")
def commit_weight(
    context: typer.Context,
    node: Node,
    share: WeightArgument,
    epoch: OnEpoch = None,
    wait: Wait = False,
) -> None:
    """Change a node's share of the data."""
    _commit(context, SetWeight(node, share), epoch, wait)


@commit.command(name="hosts")
def commit_hosts(
    context: typer.Context, locations: Locations = None, epoch: OnEpoch = None, wait: Wait = False
) -> None:
    """Change the hosts and zones of members, and move replicas apart.

    `dynamo doctor` prints this command when nodes share a machine that the ring does not know of.
    """
    _commit(context, SetHosts(tuple(_parse_locations(locations or []))), epoch, wait)


@member.command()
def cancel(context: typer.Context) -> None:
    """Cancel the change or the table moves in progress, and return to the previous owners."""
    _commit(context, CancelChange(), None, False)


@member.command()
def force(
    context: typer.Context,
    lost: Annotated[
        list[str] | None, typer.Argument(metavar="NODE", help="Permanently lost members.")
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Confirm, accepting data loss.")] = False,
) -> None:
    """Give up permanently lost members, so that changes and rebuilds finish without them.

    Without --yes, only lists what may be lost. Members that serve and vote cannot be named.
    Warns if a named member has a quarantined store, which `dynamo-node recover` should merge first.

    Use this when half of the voters, or more copies than W tolerates, are lost. Then replace each
    named member, or let it rebuild: it counts towards quorums again with whatever data remains.

    A membership change in progress keeps copying data from the surviving members if it can, or if
    no majority is left. Otherwise the change ends at once, without making the remaining copies. It
    also ends at once if you name no member.
    """
    run(context, lambda db: member_change.force(db, lost or [], yes))


@app.command()
def transfers(
    context: typer.Context,
    wait: Wait = False,
) -> None:
    """Show the progress of a membership change."""
    run(context, lambda db: member_change.transfers(db, wait))


def _commit(context: typer.Context, command: MemberCommand, epoch: int | None, wait: bool) -> None:
    run(context, lambda db: member_change.commit(db, *encode_command(command), epoch, wait))


def _build_member(node: str, host: str, zone: str, weight: float) -> Member:
    try:
        check_name("the joining node", node)
    except ConfigError as error:
        raise typer.BadParameter(str(error), param_hint="NEW") from None
    return Member(NodeId(node), host, zone, weight)


def _parse_locations(texts: list[str]) -> tuple[Location, ...]:
    locations = []
    for text in texts:
        node, _, place = text.partition("=")
        zone, slash, host = place.partition("/")
        location = Location(NodeId(node), host, zone) if slash else Location(NodeId(node), place)
        if not node or not location.host:
            raise typer.BadParameter(f"{text!r} is not NODE=HOST or NODE=ZONE/HOST")
        locations.append(location)
    return tuple(locations)


def _parse_address(address: str) -> tuple[str, int]:
    """Require an explicit port, because the cluster stores this address."""
    try:
        (seed,) = parse_seeds(address)
    except (InvalidRequest, ValueError):
        seed = None
    if seed is None or not address.rstrip().endswith(f":{seed.port}"):
        message = f"{address!r} is not HOST:PORT, such as 10.0.0.4:7400"
        raise typer.BadParameter(message, param_hint="--address")
    return seed


def _show_plan(context: typer.Context, change: MemberChange, address: str = "") -> None:
    joins_at = _parse_address(address)[0] if address else ""

    async def action(db: Database) -> CommandResult:
        placed, view = change, db.view()
        if isinstance(change, Join | Replace):
            addresses = {**view.addresses, change.member.node: (joins_at, 0)}
            placed = with_default_host(change, view.rings.both, addresses)
        ring, notes = view.ring, list[str]()
        if not ring.regions and (n := _find_lowered_n(change, view)):
            ring = ring.at(ring.epoch, n)
            notes.append(f"the system tables first drop to N={n}")
        change_plan = plan_change(placed, ring, db.target())
        match change:
            case Leave(leaver) | Replace(leaver, _):
                notes += await member_change.warn_of_lost_copies(db, leaver)
        space, lines = await describe_space(db, change_plan)
        report = {**_as_json(change_plan), **space}
        return CommandResult(DONE, report, [*change_plan.show(), *lines], tuple(notes))

    run(context, action)


def _find_lowered_n(change: MemberChange, view: View) -> int | None:
    """Return the N to which the nodes would lower the system tables for this change, if any."""
    match change:
        case Leave(node) | Weight(node, 0):
            return find_holders_without(node, view.ring, view.tables.values())
    return None


def _as_json(change_plan: ChangePlan) -> dict[str, Any]:
    head, *_ = change_plan.show()
    return {
        "change": head.partition(": ")[0],
        "epoch": change_plan.before.epoch,
        "copies": change_plan.copies,
        "moves": [
            {"partition": move.partition, "before": [*move.before], "after": [*move.after]}
            for move in change_plan.moves
        ],
        "not_satisfied": [*change_plan.unsatisfied],
    }
