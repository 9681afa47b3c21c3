"""The ring: an immutable map from partitions to members (Dynamo paper, 4.3 and 6.2).

    owners[partition] = n3 n1 n4 │ n2 n5 n6
                        primaries  fallbacks

Invariant: members at the same epoch have the same ring, and each partition lists every member once.
A table's primaries are the first N, so one ring serves every N <= n_max. Members of weight 0 are
being drained: they come last and are never primaries. The primaries are on distinct nodes, even if
a node has several members, its workers (`dynamo.ring.workers`).

With regions, a partition's list is the concatenation of one such list per region, and a placement
(`dynamo.model.placements`) takes a prefix of each:

    owners[partition] = eu3 eu1 eu2 │ us2 us1 us3       {eu: 2, us: 1} = eu3 eu1 us2
"""

import hashlib
import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from operator import itemgetter
from typing import Any, NamedTuple, cast

import msgspec

from dynamo.errors import InvalidRequest
from dynamo.model.placements import REGIONS_MAX, Placement, build_placement, count_in, intersect
from dynamo.model.table_config import N_LIMIT
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes, has_workers, name_worker, node_of
from dynamo.ring.hashing import PARTITIONS_MAX, partitions_are_legal
from dynamo.util.packed_arrays import split_array

FORMAT_VERSION = 1
"""The first field of a serialized ring."""
REGIONS_FORMAT = 2
"""Used only by a ring with regions."""

PLACEMENTS_CACHED_MAX = 256
"""Placements whose preference lists a ring keeps; the others are sliced again."""

_Lists = tuple[tuple[NodeId, ...], ...]
_Owned = dict[tuple[NodeId, Placement], tuple[PartitionId, ...]]
_OWNERS_FIELD = 5

MEMBERS_MAX = 1024
"""Bounds the size of the ring that nodes and clients exchange."""


class Member(NamedTuple):
    """A node that takes part in the ring, or one of its workers."""

    node: NodeId
    host: str
    """Replicas avoid a shared host; by default the node's name."""
    zone: str
    """Replicas avoid a shared zone (a rack, a data centre) before they avoid a host."""
    weight: float
    """The node's relative share of the data; 0 stores nothing."""


class Region(NamedTuple):
    """Members that reach each other at local latency, and may be lost together."""

    name: str
    slot: int
    """Its position in a placement. It never changes, and is reused only after the region left."""
    n_max: int
    """The most replicas that a table has here; 0 if it stores none."""
    members: tuple[NodeId, ...]


class _Span(NamedTuple):
    """Where a region's members are in each partition's list."""

    slot: int
    start: int
    end: int
    holders: int


class Move(NamedTuple):
    """A node becomes a primary of a partition and must be given its data."""

    partition: PartitionId
    node: NodeId


@dataclass(frozen=True, slots=True)
class Ring:
    """The replica placement of one epoch."""

    epoch: int
    partitions: int
    """Q, a power of two, fixed when the cluster is created."""
    members: tuple[Member, ...]
    owners: tuple[tuple[NodeId, ...], ...]
    """Per partition all members: the replica set of n_max first, then the fallback order."""
    n_max: int
    """The largest n that a table may have on this ring; with regions, in any one of them."""
    regions: tuple[Region, ...] = ()
    """Oldest first. Each partition lists their members in this order too."""
    names: tuple[NodeId, ...] = field(init=False, repr=False, compare=False)
    """The members' names, in their order."""
    _primaries: dict[Placement, _Lists] = field(init=False, repr=False, compare=False)
    _owned: _Owned = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "names", tuple([member.node for member in self.members]))
        # Sliced once per placement, because every request looks its preference list up.
        primaries, owned = _share_primaries(self.owners, self._list_spans())
        object.__setattr__(self, "_primaries", primaries)
        object.__setattr__(self, "_owned", owned)

    def __reduce__(self) -> tuple[object, ...]:
        # Through the constructor, so that pickling does not depend on how the class is compiled.
        fields = self.epoch, self.partitions, self.members, self.owners, self.n_max, self.regions
        return Ring, fields

    @property
    def holders(self) -> int:
        """How many nodes may hold data: those of positive weight."""
        return count_nodes([member.node for member in self.members if member.weight > 0])

    @property
    def widest(self) -> Placement:
        """The placement that includes the owners of every table; n_max without regions."""
        if not self.regions:
            return self.n_max
        return build_placement([(region.slot, region.n_max) for region in self.regions])

    @property
    def slots(self) -> tuple[tuple[str, int], ...]:
        """Each region's name and slot."""
        return tuple([(region.name, region.slot) for region in self.regions])

    def count_holders(self) -> dict[str, int]:
        """Return, by region, how many nodes may hold data."""
        spans = self._list_spans()
        return {region.name: spans[at].holders for at, region in enumerate(self.regions)}

    def region_of(self, node: NodeId) -> Region | None:
        """Return a member's region; None for another node, or if the ring has no regions."""
        for region in self.regions:
            if node in region.members:
                return region
        return None

    def of_region(self, name: str) -> Ring:
        """Return one region's part as a ring without regions. Raises KeyError."""
        at = {region.name: at for at, region in enumerate(self.regions)}[name]
        region, span = self.regions[at], self._list_spans()[at]
        members = tuple([each for each in self.members if each.node in region.members])
        owners = _cut_owners(self.owners, span.start, span.end)
        return Ring(self.epoch, self.partitions, members, owners, region.n_max or 1)

    def preference_list(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """The primaries of a partition for an N or a placement; fewer if holders are fewer."""
        lists = self._primaries.get(n)
        return (self.list_primaries(n) if lists is None else lists)[partition]

    def fallbacks(self, partition: PartitionId, n: Placement) -> tuple[NodeId, ...]:
        """Return the non-primaries of the placement's regions, in fallback order."""
        nodes, primaries = self.owners[partition], self.preference_list(partition, n)
        if not self.regions:
            return nodes[len(primaries) :]
        found: list[NodeId] = []
        start = 0
        for region in self.regions:
            end = start + len(region.members)
            if count_in(n, region.slot):
                found += [node for node in nodes[start:end] if node not in primaries]
            start = end
        return tuple(found)

    def primaries_of(self, node: NodeId, n: Placement) -> tuple[PartitionId, ...]:
        """The partitions of which `node` is a primary for an N or a placement, ascending."""
        owned = self._owned.get((node, n))
        if owned is None:
            if len(self._owned) >= PLACEMENTS_CACHED_MAX:
                self._owned.clear()
            found = [at for at, owners in enumerate(self.list_primaries(n)) if node in owners]
            owned = self._owned[node, n] = tuple(cast("list[PartitionId]", found))
        return owned

    def at(self, epoch: int, n_max: Placement | None = None) -> Ring:
        """Return the same owners under another epoch and, optionally, another `widest`."""
        regions, largest = self.regions, n_max or self.n_max
        if regions and n_max is not None:
            regions = tuple([each._replace(n_max=count_in(n_max, each.slot)) for each in regions])
            largest = max([1, *[each.n_max for each in regions]])
        return Ring(epoch, self.partitions, self.members, self.owners, largest, regions)

    def gains(self, before: Ring, n: Placement) -> tuple[Move, ...]:
        """Return the replicas of a placement that are new since `before` and need a transfer."""
        old = before.list_primaries(intersect(n, before.widest))
        return tuple(
            Move(PartitionId(partition), node)
            for partition, (was, now) in enumerate(zip(old, self.list_primaries(n), strict=True))
            for node in now
            if node not in was
        )

    def _list_spans(self) -> tuple[_Span, ...]:
        if not self.regions:
            return (_Span(0, 0, len(self.members), self.holders),)
        holding = {member.node for member in self.members if member.weight > 0}
        spans: list[_Span] = []
        for region in self.regions:
            start, holders = spans[-1].end if spans else 0, holding.intersection(region.members)
            spans.append(
                _Span(region.slot, start, start + len(region.members), count_nodes(holders))
            )
        return tuple(spans)

    def list_primaries(self, n: Placement) -> _Lists:
        """Return the preference list of every partition."""
        lists = self._primaries.get(n)
        if lists is None:
            places = [
                at
                for slot, start, _, holders in self._list_spans()
                for at in range(start, start + min(count_in(n, slot), holders))
            ]
            if places == list(range(len(places))):
                lists = tuple(map(itemgetter(slice(len(places))), self.owners))
            else:
                lists = tuple([tuple([nodes[at] for at in places]) for nodes in self.owners])
            if len(self._primaries) >= PLACEMENTS_CACHED_MAX:
                self._primaries.clear()
            self._primaries[n] = lists
        return lists

    def as_value(self) -> tuple[object, ...]:
        """The ring as nested tuples that msgpack can carry; owners are indexes into members.

        (format version, epoch, Q, n_max, ((node, host, zone, weight), …), ((index, …), …))

        With regions, ((name, slot, n_max, (index, …)), …) follows.
        """
        index_of = {member.node: index for index, member in enumerate(self.members)}
        members = tuple((*member[:3], float(member.weight)) for member in self.members)
        owners = _index_owners(self.names, self.owners)
        fields = self.epoch, self.partitions, self.n_max, members, owners
        if not self.regions:
            return (FORMAT_VERSION, *fields)
        regions = [(*each[:3], tuple([index_of[n] for n in each.members])) for each in self.regions]
        return (REGIONS_FORMAT, *fields, tuple(regions))

    def pack(self) -> bytes:
        """Return `as_value` as msgpack."""
        return msgspec.msgpack.encode(self.as_value())

    @staticmethod
    def unpack(data: bytes) -> Ring:
        """Parse the result of `pack`. Raises InvalidRequest, ValueError."""
        fields = [
            _unpack_owners(each) if at == _OWNERS_FIELD else msgspec.msgpack.decode(each)
            for at, each in enumerate(split_array(data))
        ]
        return Ring.from_value(fields)

    @staticmethod
    def from_value(value: object) -> Ring:
        """Parse the result of `as_value`, as lists or tuples. Raises InvalidRequest."""
        # Not a starred pattern, which mypyc compiles for lists only.
        fields = list(value) if isinstance(value, list | tuple) else []
        more = fields[6:]
        match fields[:6]:
            case [int(version), int(epoch), int(partitions), int(n_max), members, owners]:
                _require(
                    version in (FORMAT_VERSION, REGIONS_FORMAT), f"ring format {version} is unknown"
                )
                is_whole = len(more) == (version == REGIONS_FORMAT)
                _require(is_whole, "a ring must be a list of six fields, or seven with regions")
                _require(partitions_are_legal(partitions), _partitions_error(partitions))
                listed = _parse_members(members)
                named = _parse_owners(owners, listed)
                regions = _parse_regions(more[0], listed) if more else ()
                ring = Ring(epoch, partitions, listed, named, n_max, regions)
            case _:
                raise InvalidRequest(
                    "a ring must be a list of six fields, starting with four integers"
                )
        ring.validate()
        return ring

    def digest(self) -> bytes:
        """16 bytes that differ when the content does (BLAKE2b of the value as compact JSON)."""
        text = json.dumps(self.as_value(), separators=(",", ":"))
        return hashlib.blake2b(text.encode(), digest_size=16).digest()

    def validate(self) -> None:
        """Raise InvalidRequest unless the ring is valid."""
        _require(self.epoch >= 1, f"epoch {self.epoch} is below 1")
        _require(1 <= self.n_max <= N_LIMIT, f"n_max = {self.n_max} is out of range")
        _require(partitions_are_legal(self.partitions), _partitions_error(self.partitions))
        check_members(self.members)
        listed = len(self.owners)
        _require(listed == self.partitions, f"{listed} owner lists for {self.partitions}")
        if self.regions:
            _check_regions(self)
        else:
            _check_owners(self.members, self.owners)


def check_members(members: Sequence[Member]) -> None:
    """Raise InvalidRequest unless the members can form a ring."""
    _require(0 < len(members) <= MEMBERS_MAX, f"{len(members)} members cannot form a ring")
    zone_of: dict[str, str] = {}
    for member in members:
        legal = math.isfinite(member.weight) and member.weight >= 0
        _require(
            legal,
            f"{member.node} has the weight {member.weight}; use a finite number of at least 0",
        )
        _require(bool(member.node), "a member has no name")
        zone = zone_of.setdefault(member.host, member.zone)
        _require(
            zone == member.zone,
            f"host {member.host} is in two zones, {zone} and {member.zone}; give it one",
        )
    names = len({member.node for member in members})
    _require(names == len(members), "two members have the same name; names must be unique")
    _require(any(member.weight > 0 for member in members), "no member has a weight above 0")
    _check_workers(members)


def _check_workers(members: Sequence[Member]) -> None:
    """Raise InvalidRequest unless each node's workers are numbered from 0, and otherwise equal."""
    nodes: dict[NodeId, set[Member]] = {}
    for member in members:
        nodes.setdefault(node_of(member.node), set()).add(member)
    for node, workers in nodes.items():
        one = min(workers)
        expected = {one._replace(node=name_worker(node, at)) for at in range(len(workers))}
        _require(workers == expected, f"the workers of {node} differ, or one is missing")


def _parse_members(value: object) -> tuple[Member, ...]:
    """Parse untrusted members."""
    _require(isinstance(value, list | tuple), "the ring's members are not a list")
    assert isinstance(value, list | tuple)
    members: list[Member] = []
    for entry in value:
        match entry:
            case [str(node), str(host), str(zone), float(weight)]:
                members.append(Member(NodeId(node), host, zone, weight))
            case _:
                raise InvalidRequest("a member must be a list of node, host, zone and weight")
    return tuple(members)


# These are cached because most epochs have a new ring with the same owners, which every node and
# client builds, encodes and decodes several times while it serves requests.
@lru_cache(maxsize=2)
def _index_owners(names: tuple[NodeId, ...], lists: _Lists) -> tuple[tuple[int, ...], ...]:
    index_of = {name: index for index, name in enumerate(names)}
    return tuple([_look_up(nodes, index_of) for nodes in lists])


@lru_cache(maxsize=2)
def _unpack_owners(data: bytes) -> tuple[tuple[int, ...], ...]:
    return msgspec.msgpack.decode(data, type=tuple[tuple[int, ...], ...])


@lru_cache(maxsize=2)
def _name_owners(names: tuple[NodeId, ...], lists: tuple[tuple[Any, ...], ...]) -> _Lists:
    name_of = dict(enumerate(names))
    return tuple([_look_up(indexes, name_of) for indexes in lists])


@lru_cache(maxsize=2 * REGIONS_MAX)
def _cut_owners(lists: _Lists, start: int, end: int) -> _Lists:
    return tuple([nodes[start:end] for nodes in lists])


@lru_cache(maxsize=4)
def _share_primaries(
    lists: _Lists, spans: tuple[_Span, ...]
) -> tuple[dict[Placement, _Lists], _Owned]:
    return {}, {}


@lru_cache(maxsize=2 * REGIONS_MAX)
def _check_owners(members: tuple[Member, ...], lists: _Lists) -> None:
    everyone = frozenset(member.node for member in members)
    drained = frozenset(member.node for member in members if member.weight == 0)
    holders = len(members) - len(drained)
    nodes = count_nodes(everyone - drained) if has_workers(everyone) else 0
    for partition, owners in enumerate(lists):
        if len(owners) != len(everyone) or everyone.difference(owners):
            raise InvalidRequest(f"partition {partition} does not list every member once")
        if drained and not drained.isdisjoint(owners[:holders]):
            raise InvalidRequest(
                f"partition {partition} has a member of weight 0 before one that holds data"
            )
        if nodes and count_nodes(owners[:nodes]) != nodes:
            raise InvalidRequest(f"partition {partition} has two replicas on one node")


def _check_regions(ring: Ring) -> None:
    """Raise InvalidRequest unless the regions divide the members, each into a valid ring."""
    regions = ring.regions
    for values in ({each.name for each in regions}, {each.slot for each in regions}):
        _require(len(values) == len(regions), "two regions have the same name or slot")
    listed = sorted([node for each in regions for node in each.members])
    everyone = sorted([member.node for member in ring.members])
    _require(listed == everyone, "each member must be in exactly one region")
    is_whole = all(len(owners) == len(everyone) for owners in ring.owners)
    _require(is_whole, "a partition does not list every member once")
    for name, slot, n_max, _ in regions:
        is_legal = bool(name) and 0 <= slot < REGIONS_MAX and 0 <= n_max <= ring.n_max
        _require(is_legal, f"region {name!r} has the slot {slot} and n_max = {n_max}")
        part = ring.of_region(name)
        _require(part.holders > 0, f"no member of region {name} has a weight above 0")
        _check_owners(part.members, part.owners)


def _parse_regions(value: object, members: tuple[Member, ...]) -> tuple[Region, ...]:
    """Parse untrusted regions."""
    _require(isinstance(value, list | tuple), "the ring's regions are not a list")
    assert isinstance(value, list | tuple)
    regions: list[Region] = []
    for entry in value:
        match entry:
            case [str(name), int(slot), int(n_max), indexes]:
                nodes = _parse_owners([indexes], members, is_cached=False)[0]
                regions.append(Region(name, slot, n_max, nodes))
            case _:
                raise InvalidRequest("a region must be a list of name, slot, n_max and members")
    return tuple(regions)


def _parse_owners(
    value: object, members: tuple[Member, ...], *, is_cached: bool = True
) -> tuple[tuple[NodeId, ...], ...]:
    """Parse untrusted owner lists."""
    _require(isinstance(value, list | tuple), "the ring's owners are not a list")
    assert isinstance(value, list | tuple)
    are_lists = {list, tuple}.issuperset(map(type, value))
    _require(are_lists, "an owner list is not a list")
    names = tuple([member.node for member in members])
    try:
        return (_name_owners if is_cached else _name_owners.__wrapped__)(
            names, tuple(map(tuple, value))
        )
    except KeyError, TypeError:
        raise InvalidRequest("an owner list names an unknown member") from None


def _look_up(keys: tuple[Any, ...], values: dict[Any, Any]) -> tuple[Any, ...]:
    if len(keys) < 2:
        return tuple([values[key] for key in keys])
    found: tuple[Any, ...] = itemgetter(*keys)(values)
    return found


def _partitions_error(partitions: int) -> str:
    return f"partitions must be a power of two up to {PARTITIONS_MAX}, got {partitions}"


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise InvalidRequest(message)
