"""Turns a region command into the topology to propose.

init     the same owners, under a name
add      a joint epoch in which no partition moves; it ends when the new members have reported
remove   the same; it ends when the leaving members have handed over what they still store

`eviction` plans the removal of a region that is lost.

See design/regions.md#adding-and-removing-regions.
"""

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
from dynamo.membership.reconfiguration.member_commands import ChangeUnderWay, require_unused
from dynamo.membership.reconfiguration.plan import check_growth
from dynamo.membership.reconfiguration.targets import Addresses, build_member
from dynamo.membership.topology import Topology, begin_change, with_schema
from dynamo.messages.admin.commands import AddRegion, InitRegion, NewNode, RemoveRegion
from dynamo.model.placements import REGIONS_MAX, count_in
from dynamo.model.schema import with_region
from dynamo.model.system_tables import map_visible_names
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes
from dynamo.ring.hosts import assign_hosts
from dynamo.ring.placement import Planner, plan
from dynamo.ring.regions import name_ring, plan_regions, without_region
from dynamo.ring.ring import Member, Region, Ring, check_members


def plan_region_command(
    command: InitRegion | AddRegion | RemoveRegion,
    topology: Topology,
    addresses: Addresses,
    reachable: frozenset[NodeId],
    planner: Planner = plan,
) -> Topology:
    """Return the next topology. Raises InvalidRequest."""
    if topology.is_joint:
        raise ChangeUnderWay(topology)
    match command:
        case InitRegion(name):
            return _plan_init(name, topology)
        case RemoveRegion(name):
            return _plan_removal(find_region(name, topology.ring), topology, reachable)
        case AddRegion(name, nodes):
            return _plan_addition(name, nodes, topology, addresses, planner)


def find_region(name: str, ring: Ring) -> Region:
    """Return a region that may leave the ring. Raises InvalidRequest."""
    _require_regions(ring)
    regions = {region.name: region for region in ring.regions}
    if name not in regions:
        raise InvalidRequest(f"unknown region {name!r:.100}; the regions are {', '.join(regions)}")
    if len(regions) == 1:
        raise InvalidRequest(f"{name} is the only region; add another first")
    return regions[name]


def _plan_init(name: str, topology: Topology) -> Topology:
    _check_name(name)
    ring, schema = topology.ring, topology.schema
    if ring.regions:
        raise InvalidRequest(
            f"the cluster has regions already ({', '.join(dict(ring.slots))}); add another with "
            "`dynamo region add`"
        )
    if schema.restores.of_cluster is not None:
        raise InvalidRequest("a restore is under way; let it finish, or abort it")
    schema = schema._replace(
        tables=tuple(with_region(table, name) for table in schema.tables),
        before=tuple(with_region(table, name) for table in schema.before),
    )
    return with_schema(topology._replace(ring=name_ring(ring, name)), schema, f"init region {name}")


def _plan_addition(
    name: str,
    nodes: tuple[NewNode, ...],
    topology: Topology,
    addresses: Addresses,
    planner: Planner,
) -> Topology:
    ring = topology.ring
    _check_name(name)
    _require_regions(ring)
    slots = dict(ring.slots)
    if name in slots:
        raise InvalidRequest(
            f"region {name} exists already; add nodes with `dynamo member commit join --region`"
        )
    if len(slots) == REGIONS_MAX:
        raise InvalidRequest(f"the limit of {REGIONS_MAX} regions is reached; remove one first")
    known, joining = dict(addresses), list[Member]()
    for node in nodes:
        member, address = build_member(node), (node.address, node.port)
        others = [each.node for each in (*ring.members, *joining)]
        if member.node in others:
            raise InvalidRequest(f"{member.node} is a member already; choose another name")
        require_unused(address, others, known)
        known[member.node] = address
        joining.append(member)
    located = {node: address for node, (address, _) in known.items()}
    members = assign_hosts([*ring.members, *joining], located)
    check_members(members)
    check_growth(count_nodes([member.node for member in members]), ring)
    slot = min(set(range(REGIONS_MAX)).difference(slots.values()))
    region = Region(name, slot, 0, tuple(member.node for member in joining))
    target = plan_regions(members, (*ring.regions, region), ring.partitions, ring, planner).ring
    listed = tuple((node, *known[node]) for node in sorted(known))
    return begin_change(topology, target, f"add region {name}", listed)


def _plan_removal(region: Region, topology: Topology, reachable: frozenset[NodeId]) -> Topology:
    name = region.name
    tables = topology.schema.effective_tables()
    if stored := [table.name for table in tables if count_in(table.placement, region.slot)]:
        # Auxiliary tables cannot be altered: they follow the transactional ones.
        visible = map_visible_names([table.name for table in tables])
        named = [shown for shown, table in visible.items() if table in stored] or stored
        raise InvalidRequest(
            f"{name} still stores {', '.join(named)}; move them with `dynamo table alter NAME "
            "regions=… --wait`, or drop them"
        )
    if absent := [node for node in region.members if node not in reachable]:
        raise InvalidRequest(
            f"{', '.join(absent)} cannot be reached, and may have records to hand over; restart "
            f"or remove those nodes or, if the region is lost, use `dynamo region evict {name}`"
        )
    return begin_change(topology, without_region(topology.ring, name), f"remove region {name}")


def _require_regions(ring: Ring) -> None:
    if not ring.regions:
        raise InvalidRequest("the cluster has no regions; run `dynamo region init NAME` first")


def _check_name(name: str) -> None:
    try:
        check_name("the region", name)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error
