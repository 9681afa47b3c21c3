"""`dynamo member plan|commit|cancel|force` and `dynamo transfers`."""

from pathlib import Path
from typing import Annotated

import typer

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import (
    CancelChange,
    JoinNode,
    LeaveNode,
    MemberCommand,
    NewNode,
    ReplaceNode,
    RingCommand,
    SetHosts,
    SetWeight,
)
from dynamo.model.types import NodeId
from dynamo.model.workers import WORKERS_MAX
from dynamo.ring.hosts import Location
from dynamo_client._cluster.seeds import parse_seeds
from dynamo_client.cli import member_change
from dynamo_client.cli.application import app
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.cli.usage import MemberGroup
from dynamo_client.database import Database

member = typer.Typer(
    cls=MemberGroup,
    help="Change the members to those of a cluster.yml, or change one of them.",
    no_args_is_help=True,
)
plan = typer.Typer(
    help="Show what a membership change would move and whether it fits, without applying it.",
    no_args_is_help=True,
)
commit = typer.Typer(
    help="Apply a membership change. Exit status: 0 decided (data starts moving), 1 not decided, "
    "or FILE has edits that need other commands.",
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
        help="Host for replica placement (default: that in the node's configuration, of a member "
        "with the same address, or the node's name).",
    ),
]
Zone = Annotated[
    str, typer.Option(metavar="Z", help="Zone for replica placement (default: the node's own).")
]
RegionOption = Annotated[
    str, typer.Option(metavar="R", help="The joining node's region, if the cluster has several.")
]
WeightOption = Annotated[
    float,
    typer.Option(
        metavar="X",
        help="Relative share of the data. A running node's own setting replaces the default.",
    ),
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
        help="The workers with which it enters the ring (default: the node's own). "
        "If its own setting differs, it moves its data again afterwards.",
    ),
]
Wait = Annotated[bool, typer.Option("--wait", help="Wait until the data has moved.")]
AcceptsLoss = Annotated[
    bool,
    typer.Option(
        "--yes", help="Remove unreachable nodes even if they may have the only copies of writes."
    ),
]
ConfigFile = Annotated[
    Path | None, typer.Option(metavar="FILE", help="A cluster.yml whose nodes become the members.")
]
Removed = Annotated[
    list[str] | None,
    typer.Option(metavar="NODE[,…]", help="Confirm the removal of members that FILE omits."),
]


@plan.callback(invoke_without_command=True)
def plan_config(context: typer.Context, config: ConfigFile = None, remove: Removed = None) -> None:
    if file := _choose_file(context, config, has_options=bool(remove)):
        from dynamo_client.cli.member_file import plan_file  # Imported late: it loads the checks.

        run(context, lambda db: plan_file(db, file, _split_names(remove)))


@commit.callback(invoke_without_command=True)
def commit_config(
    context: typer.Context,
    config: ConfigFile = None,
    remove: Removed = None,
    epoch: OnEpoch = None,
    wait: Wait = False,
    yes: AcceptsLoss = False,
) -> None:
    has_options = bool(remove) or epoch is not None or wait or yes
    if file := _choose_file(context, config, has_options=has_options):
        from dynamo_client.cli.member_file import commit_file

        names = _split_names(remove)
        run(context, lambda db: commit_file(db, file, names, epoch, wait, accepts_loss=yes))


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
    _show_plan(context, JoinNode(_build_node(node, host, zone, weight, address), region))


@plan.command(name="leave")
def plan_leave(context: typer.Context, node: Node) -> None:
    """Plan removing a node."""
    _show_plan(context, LeaveNode(node))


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
    _show_plan(context, ReplaceNode(dead, _build_node(node, host, zone, weight, address)))


@plan.command(name="weight")
def plan_weight(context: typer.Context, node: Node, share: WeightArgument) -> None:
    """Plan changing a node's share of the data."""
    _show_plan(context, SetWeight(node, share))


@plan.command(name="hosts")
def plan_hosts(context: typer.Context, locations: Locations = None) -> None:
    """Plan changing the hosts and zones of members."""
    _show_plan(context, SetHosts(_parse_locations(locations or [])))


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
    """Add a node. Start it with `dynamo-node run --join` first.

    If NEW is a member that is leaving, it stays, and the rest of that change continues.
    """
    joiner = NewNode(node, host, zone, weight, *_parse_address(address))
    _commit(context, JoinNode(joiner, region, workers or 0), epoch, wait)


@commit.command(name="leave")
def commit_leave(
    context: typer.Context,
    node: Node,
    epoch: OnEpoch = None,
    wait: Wait = False,
    yes: AcceptsLoss = False,
) -> None:
    """Remove a node. Stop it once its data has moved.

    A node that cannot be reached can be removed during another change, which then starts over.
    """
    _commit(context, LeaveNode(node), epoch, wait, accepts_loss=yes)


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
    yes: AcceptsLoss = False,
) -> None:
    """Replace a dead node.

    NODE may be a node that died while joining, or any member that is not leaving. A change in
    progress starts over with NEW in place of NODE. If NEW has joined already, NODE just leaves.
    If NEW is a member that is leaving, it stays.
    """
    successor = NewNode(node, host, zone, weight, *_parse_address(address))
    command = ReplaceNode(dead, successor, workers=workers or 0)
    _commit(context, command, epoch, wait, accepts_loss=yes)


@commit.command(name="weight")
def commit_weight(
    context: typer.Context,
    node: Node,
    share: WeightArgument,
    epoch: OnEpoch = None,
    wait: Wait = False,
) -> None:
    """Change a node's share of the data. A drained node can be refilled during another change."""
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

    A membership change in progress keeps copying from the surviving members if it can. A lost
    node that was joining is taken out of the change. If you name no member, the change ends at
    once. If that would discard data on a reachable node, the command instead gives up the
    unreachable nodes that join or leave, or is refused. The output says what happens.
    """
    run(context, lambda db: member_change.force(db, lost or [], yes))


@app.command()
def transfers(
    context: typer.Context,
    wait: Wait = False,
) -> None:
    """Show the progress of a membership change."""
    run(context, lambda db: member_change.transfers(db, wait))


def _commit(
    context: typer.Context,
    command: MemberCommand,
    epoch: int | None,
    wait: bool,
    *,
    accepts_loss: bool = False,
) -> None:
    async def action(db: Database) -> CommandResult:
        sent = command
        if isinstance(sent, JoinNode | ReplaceNode):
            sent = await member_change.apply_own_settings(db, sent, has_weight=_has_weight(context))
        return await member_change.commit(
            db, *encode_command(sent), epoch, wait, accepts_loss=accepts_loss
        )

    run(context, action)


def _has_weight(context: typer.Context) -> bool:
    source = context.get_parameter_source("weight")
    return source is not None and source.name != "DEFAULT"


def _choose_file(context: typer.Context, config: Path | None, *, has_options: bool) -> Path | None:
    """Return None if a subcommand describes the change."""
    if context.invoked_subcommand is None and config is None:
        context.fail("give --config FILE, or a command such as `join`")
    if context.invoked_subcommand is not None and (config or has_options):
        name = context.invoked_subcommand
        context.fail(f"`{name}` takes no --config or --remove, and its options go after it")
    return config


def _split_names(values: list[str] | None) -> list[str]:
    return [name.strip() for value in values or () for name in value.split(",") if name.strip()]


def _build_node(node: str, host: str, zone: str, weight: float, address: str) -> NewNode:
    try:
        check_name("the joining node", node)
    except ConfigError as error:
        raise typer.BadParameter(str(error), param_hint="NEW") from None
    located = _parse_address(address) if address else ("", 0)
    return NewNode(node, host, zone, weight, *located)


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
    except InvalidRequest, ValueError:
        seed = None
    if seed is None or not address.rstrip().endswith(f":{seed.port}"):
        message = f"{address!r} is not HOST:PORT, such as 10.0.0.4:7400"
        raise typer.BadParameter(message, param_hint="--address")
    return seed


def _show_plan(context: typer.Context, command: RingCommand) -> None:
    from dynamo_client.cli.member_plan import show_plan  # Imported late: it loads the checks.

    async def action(db: Database) -> CommandResult:
        if isinstance(command, JoinNode | ReplaceNode):
            return await show_plan(
                db,
                await member_change.apply_own_settings(
                    db, command, has_weight=_has_weight(context)
                ),
            )
        return await show_plan(db, command)

    run(context, action)
