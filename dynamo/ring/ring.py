"""The ring: an immutable map from partitions to members (Dynamo paper, 4.3 and 6.2).

    owners[partition] = n3 n1 n4 │ n2 n5 n6
                        primaries  fallbacks

Invariant: members at the same epoch have the same ring, and each partition lists every member once.
A table's primaries are the first N, so one ring serves every N <= n_max. Members of weight 0 are
being drained: they come last and are never primaries.
"""

import hashlib
import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.hashing import PARTITIONS_MAX, partitions_are_legal

FORMAT_VERSION = 1
"""The first field of a serialized ring."""

MEMBERS_MAX = 1024
"""Bounds the size of the ring that nodes and clients exchange."""

N_LIMIT = 32
"""The largest n_max: beyond it more replicas only make every write slower."""


class Member(NamedTuple):
    """A node that takes part in the ring."""

    node: NodeId
    host: str
    """Replicas avoid a shared host; by default the node's name."""
    zone: str
    """Replicas avoid a shared zone (a rack, a data centre) before they avoid a host."""
    weight: float
    """The node's relative share of the data; 0 stores nothing."""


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
    """The largest n that a table may have on this ring."""
    _primaries: tuple[tuple[tuple[NodeId, ...], ...], ...] = field(
        init=False, repr=False, compare=False
    )

    def __post_init__(self) -> None:
        # Sliced once here, because every request looks its preference list up.
        table = _slice_primaries(self.owners, self.holders, self.n_max)
        object.__setattr__(self, "_primaries", table)

    def __reduce__(self) -> tuple[object, ...]:
        # Through the constructor, so that pickling does not depend on how the class is compiled.
        return Ring, (self.epoch, self.partitions, self.members, self.owners, self.n_max)

    @property
    def holders(self) -> int:
        """How many members may hold data: those of positive weight."""
        return sum(member.weight > 0 for member in self.members)

    def preference_list(self, partition: PartitionId, n: int) -> tuple[NodeId, ...]:
        """The primaries of a partition, 1 <= n <= n_max; shorter than n if holders are fewer."""
        return self._primaries[n][partition]

    def fallbacks(self, partition: PartitionId, n: int) -> tuple[NodeId, ...]:
        """Return the non-primaries in fallback order."""
        return self.owners[partition][len(self._primaries[n][partition]) :]

    def primaries_of(self, node: NodeId, n: int) -> tuple[PartitionId, ...]:
        """The partitions of which `node` is one of the first n, ascending."""
        lists = enumerate(self._primaries[n])
        return tuple([PartitionId(partition) for partition, owners in lists if node in owners])

    def at(self, epoch: int, n_max: int | None = None) -> "Ring":
        """Return the same placement under another epoch and, optionally, another `n_max`."""
        return Ring(epoch, self.partitions, self.members, self.owners, n_max or self.n_max)

    def gains(self, before: "Ring", n: int) -> tuple[Move, ...]:
        """Return the replicas, for N = n, that are new since `before` and need a transfer."""
        return tuple(
            Move(PartitionId(partition), node)
            for partition, (was, now) in enumerate(
                zip(before._primaries[min(n, before.n_max)], self._primaries[n], strict=True)
            )
            for node in now
            if node not in was
        )

    def as_value(self) -> tuple[object, ...]:
        """The ring as nested tuples that msgpack can carry; owners are indexes into members.

        (format version, epoch, Q, n_max, ((node, host, zone, weight), …), ((index, …), …))
        """
        index_of = {member.node: index for index, member in enumerate(self.members)}
        members = tuple((*member[:3], float(member.weight)) for member in self.members)
        owners = tuple([tuple([index_of[node] for node in nodes]) for nodes in self.owners])
        return (FORMAT_VERSION, self.epoch, self.partitions, self.n_max, members, owners)

    @staticmethod
    def from_value(value: object) -> "Ring":
        """Parse the result of `as_value`, as lists or tuples. Raises InvalidRequest."""
        match value:
            case [int(version), int(epoch), int(partitions), int(n_max), members, owners]:
                _require(version == FORMAT_VERSION, f"ring format {version} is unknown")
                _require(partitions_are_legal(partitions), _partitions_error(partitions))
                listed = _parse_members(members)
                named = _parse_owners(owners, listed)
                # Checked first, because the constructor builds n_max lookup tables.
                _require(1 <= n_max <= N_LIMIT, f"n_max = {n_max} is out of range")
                ring = Ring(epoch, partitions, listed, named, n_max)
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


# These two are cached because each table change is a new ring with the same owners, which every
# node and client builds several times while it serves requests.
@lru_cache(maxsize=4)
def _slice_primaries(
    lists: tuple[tuple[NodeId, ...], ...], holders: int, n_max: int
) -> tuple[tuple[tuple[NodeId, ...], ...], ...]:
    return tuple(
        tuple(owners[: min(n, holders)] for owners in lists) if n else () for n in range(n_max + 1)
    )


@lru_cache(maxsize=4)
def _check_owners(members: tuple[Member, ...], lists: tuple[tuple[NodeId, ...], ...]) -> None:
    everyone = frozenset(member.node for member in members)
    drained = frozenset(member.node for member in members if member.weight == 0)
    holders = len(members) - len(drained)
    for partition, owners in enumerate(lists):
        complete = len(owners) == len(everyone) and everyone.issuperset(owners)
        where = f"partition {partition}"
        _require(
            complete and len(frozenset(owners)) == len(owners),
            f"{where} does not list every member once",
        )
        holding = drained.isdisjoint(owners[:holders])
        _require(holding, f"{where} has a member of weight 0 before one that holds data")


def _parse_owners(value: object, members: tuple[Member, ...]) -> tuple[tuple[NodeId, ...], ...]:
    """Parse untrusted owner lists."""
    _require(isinstance(value, list | tuple), "the ring's owners are not a list")
    assert isinstance(value, list | tuple)
    names = {index: member.node for index, member in enumerate(members)}
    owners: list[tuple[NodeId, ...]] = []
    for entry in value:
        _require(isinstance(entry, list | tuple), "an owner list is not a list")
        try:
            owners.append(tuple([names[index] for index in entry]))
        except (KeyError, TypeError):
            raise InvalidRequest("an owner list names an unknown member") from None
    return tuple(owners)


def _partitions_error(partitions: int) -> str:
    return f"partitions must be a power of two up to {PARTITIONS_MAX}, got {partitions}"


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise InvalidRequest(message)
