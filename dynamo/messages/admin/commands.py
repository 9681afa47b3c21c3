"""One type for each admin command. The actions and the order of the fields are a wire format."""

from collections.abc import Mapping
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias, get_args

from msgspec import Struct

from dynamo.messages.membership import FINALIZE_UPGRADE
from dynamo.model.types import NodeId
from dynamo.ring.hosts import Location


class NewNode(NamedTuple):
    """A node that is to become a member."""

    name: str
    host: str
    zone: str
    weight: float
    address: str
    port: int


class _Command(Struct, frozen=True):
    action: ClassVar[str]


class JoinNode(_Command, frozen=True):
    action = "join"
    node: NewNode
    region: str = ""
    workers: int = 0
    """0 stands for one."""


class LeaveNode(_Command, frozen=True):
    action = "leave"
    node: str


class ReplaceNode(_Command, frozen=True):
    action = "replace"
    dead: str
    node: NewNode
    region: str = ""
    workers: int = 0
    """0 stands for as many as the dead node had."""


class SetWeight(_Command, frozen=True):
    action = "weight"
    node: str
    weight: float


class SetWorkers(_Command, frozen=True):
    action = "workers"
    node: str
    workers: int


class SetHosts(_Command, frozen=True):
    action = "hosts"
    locations: tuple[Location, ...]


class ListedNode(NamedTuple):
    """A node of `SetMembers`. An empty host, zone or region leaves a member's unchanged."""

    node: NewNode
    region: str = ""
    workers: int = 0
    """0 keeps a member's number, and takes that which a new node has announced."""


class SetMembers(_Command, frozen=True):
    """Make these nodes the members."""

    action = "members"
    nodes: tuple[ListedNode, ...]
    removed: tuple[str, ...] = ()
    """The members that `nodes` omits on purpose. Omitting any other is an error."""


class CancelChange(_Command, frozen=True):
    action = "cancel"


class ForceChange(_Command, frozen=True):
    """Give up members that are permanently lost."""

    action = "force"
    lost: tuple[NodeId, ...]
    incomplete: tuple[NodeId, ...] | None = None
    """The other members that lack data, if the sender knows them."""
    down: tuple[NodeId, ...] | None = None
    """With `incomplete`, those that the sender could not reach when it made its dry run. The node
    plans with them instead of its own view, so it does what the dry run said."""


class InitRegion(_Command, frozen=True):
    action = "init region"
    name: str


class AddRegion(_Command, frozen=True):
    action = "add region"
    name: str
    nodes: tuple[NewNode, ...]


class RemoveRegion(_Command, frozen=True):
    action = "remove region"
    name: str


class EvictRegion(_Command, frozen=True):
    action = "evict region"
    name: str
    force: bool
    accepts_loss: bool


class CreateTable(_Command, frozen=True):
    action = "create table"
    name: str
    options: Mapping[str, Any]


class AlterTable(_Command, frozen=True):
    action = "alter table"
    name: str
    options: Mapping[str, Any]


class DropTable(_Command, frozen=True):
    action = "drop table"
    name: str
    id: int = 0
    """Unless it is 0, a later table of that name is not dropped."""


class MarkRestored(_Command, frozen=True):
    action = "mark restored"
    is_one_instant: bool = False
    """Whether all copies are from one instant."""


class BeginClusterRestore(_Command, frozen=True):
    """`dynamo.model.restores.Restore` describes the fields of the restore commands."""

    action = "begin restore"
    token: str
    snapshot: str
    began_ms: int


class LoadClusterRestore(_Command, frozen=True):
    action = "load restore"
    token: str
    snapshot: str
    began_ms: int
    gap: int
    tables: tuple[Mapping[str, Any], ...]
    """The settings of each table, including its `name`."""


class EndClusterRestore(_Command, frozen=True):
    action = "end restore"
    token: str


class AbortClusterRestore(_Command, frozen=True):
    action = "abort restore"
    token: str


class BeginTableRestore(_Command, frozen=True):
    action = "begin table restore"
    tables: tuple[str, ...]
    """The table and, if it has one, its index."""
    token: str
    snapshot: str
    began_ms: int
    is_new: bool


class EndTableRestore(_Command, frozen=True):
    action = "end table restore"
    tables: tuple[str, ...]
    token: str


class FinalizeUpgrade(_Command, frozen=True):
    action = FINALIZE_UPGRADE


RingCommand: TypeAlias = (
    JoinNode | LeaveNode | ReplaceNode | SetWeight | SetWorkers | SetHosts | SetMembers
)
"""The commands that give the ring a new target."""
MemberCommand: TypeAlias = RingCommand | CancelChange | ForceChange
RegionCommand: TypeAlias = InitRegion | AddRegion | RemoveRegion | EvictRegion
TableCommand: TypeAlias = CreateTable | AlterTable | DropTable
TableRestoreCommand: TypeAlias = BeginTableRestore | EndTableRestore
RestoreCommand: TypeAlias = (
    MarkRestored
    | BeginClusterRestore
    | LoadClusterRestore
    | EndClusterRestore
    | AbortClusterRestore
    | TableRestoreCommand
)
EpochCommand: TypeAlias = MemberCommand | RegionCommand | TableCommand | RestoreCommand
"""The commands that result in a new epoch."""
AdminCommand: TypeAlias = EpochCommand | FinalizeUpgrade

ADMIN_ACTIONS: Final[tuple[str, ...]] = tuple(each.action for each in get_args(AdminCommand))
FORCING_ACTIONS: Final = (ForceChange.action, EvictRegion.action)
"""A node may apply these without consensus."""
