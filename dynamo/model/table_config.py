"""A table's settings, as an immutable value validated on construction.

`dynamo.config` exports it too. Clients import it from here, because they need no other
configuration. Field docstrings generate docs/reference/configuration.md.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields
from functools import cached_property
from typing import Any, Literal, get_args

import msgpack

from dynamo.errors import reraise_interrupt
from dynamo.limits import (
    ConfigError,
    check_boolean,
    check_choice,
    check_integer,
    check_name,
    check_unique,
)
from dynamo.model.keys import TABLE_ID_MAX
from dynamo.model.placements import Placement
from dynamo.model.types import TableId
from dynamo.util.durations import duration_ms

ConflictRule = Literal["siblings", "lww", "crdt", "strong"]
Compression = Literal["none", "zstd"]
CodecName = Literal["msgpack", "json", "raw"]
QuorumScope = Literal["local", "global"]

TABLES_MAX = 1024
"""Tables per cluster. Raising it: each epoch and discovery response grows by about 150 bytes per
table."""

FORMER_TTLS_MAX = 8
"""Changes of a table's TTL that are remembered. Older items are compared with the oldest."""

N_LIMIT = 32
"""The most replicas in one region: more only make every write slower."""

STRONG_IS_GLOBAL = "a strong or transactional table always has a global quorum; omit quorum=local"

_OMITTED_DEFAULTS: dict[str, object] = {
    "compression": "none",
    "regions": (),
    "quorum": "local",
    "target": (),
    "codec": None,
    "pr": None,
    "former_ttls": (),
}
"""Omitting them keeps an epoch's bytes equal to those of protocol 9."""


@dataclass(frozen=True)
class TableConfig:
    """A table's replication, quorums and conflict resolution."""

    name: str
    id: TableId
    """Part of every stored key: never change or reuse it. In cluster.yml it defaults to the table's
    position, counting from 1."""
    n: int = 3
    """Replicas, at most the number of nodes. Raising it tolerates more lost disks and costs space
    and traffic. Above 3, cluster.yml must also give R or W, unless they are always majorities."""
    r: int = 2
    """Read quorum, at most N. Raising it makes reads fresher, slower and less available."""
    w: int = 2
    """Write quorum, at most N; a write survives the loss of W-1 disks. Raising it makes writes
    slower and less available. Read and write quorums overlap when R + W > N."""
    conflict_rule: ConflictRule = "siblings"
    """`siblings` keeps concurrent writes until a client merges them; `lww` keeps the latest; `crdt`
    merges counters, sets and maps; `strong` decides each write by a majority of the N owners and
    ignores R, W and `sloppy`."""
    sloppy: bool = True
    """Use fallback nodes when owners are unreachable. False means strict quorums."""
    value_bytes_max: int | None = None
    """Lowers `limits.value_bytes_max` for this table."""
    siblings_max: int | None = None
    """Lowers `limits.siblings_max` for this table, also for clients with a merge function."""
    ttl: str | None = None
    """Default time to live after a put or touch, such as `90s`, `15m`, `12h` or `30d`. If unset,
    values do not expire."""
    compression: Compression = "none"
    """`zstd` compresses each item on disk, which saves space on text and costs CPU time on reads.
    After a change, `dynamo compact` converts the existing items."""
    regions: tuple[tuple[str, int], ...] = ()
    """Replicas by region, such as `{eu: 3, us: 3}`; it replaces `n`. The first region is the
    table's home. By default, a table is kept in one region."""
    quorum: QuorumScope = "local"
    """`local` applies R and W within the caller's region and replicates to the others afterwards;
    each region needs the same number of replicas. `global` reads and writes a strict majority of
    all replicas, and ignores R, W and `sloppy`. Strong tables are always global."""
    codec: CodecName | None = None
    """`msgpack`, `json` or `raw`: the encoding of the values, which clients, the CLI and the
    console then use. Changing it converts nothing. If unset, each client chooses."""
    pr: int | None = None
    """How many of a sloppy read's R answers must come from owners or their hints, at most R.
    Lowering it keeps reads available through more failures, during which they may miss writes. At
    0, an item without a reachable owner may read as missing. A new table gets 1, and one that is
    older than this setting needs all R until it is altered. A table keeps its setting while a lower
    R or `sloppy=false` overrides it."""
    former_ttls: tuple[tuple[int, int], ...] = ()
    """Not a setting: the cluster time in ms of each recent change of `ttl`, and the TTL in ms until
    then. It tells the items that have an earlier TTL of the table from those with their own."""

    def __hash__(self) -> int:
        """Each epoch hashes all tables several times, so this avoids the other fields."""
        return self.id

    def __post_init__(self) -> None:
        if self.regions != ():
            self._apply_regions()
        if self.former_ttls != ():
            changes = tuple((int(until_ms), int(ttl_ms)) for until_ms, ttl_ms in self.former_ttls)
            object.__setattr__(self, "former_ttls", changes[-FORMER_TTLS_MAX:])
        self.validate()
        if self.is_strong:
            for letter in "rw":
                object.__setattr__(self, letter, self.n // 2 + 1)
            object.__setattr__(self, "pr", None)

    def _apply_regions(self) -> None:
        """Derive N: the replicas of one region, or of all if the table is global."""
        regions = parse_regions(f"tables.{self.name}.regions", self.regions)
        object.__setattr__(self, "regions", regions)
        if not regions:
            return
        counts = [count for _, count in regions]
        derived: dict[str, object] = {"n": counts[0]}
        if self.is_global:
            majority = sum(counts) // 2 + 1
            derived = {"n": sum(counts), "r": majority, "w": majority}
            derived |= {} if self.is_strong else {"sloppy": False}
        elif len(set(counts)) > 1:
            raise ConfigError(
                f"tables.{self.name}.regions",
                f"{format_regions(regions)} has unequal counts, but R and W apply in each region; "
                "give each the same number, or set quorum to global",
            )
        for name, value in derived.items():
            object.__setattr__(self, name, value)

    @cached_property
    def is_global(self) -> bool:
        """Whether its quorums are majorities of the owners in all regions."""
        return self.conflict_rule == "strong" or self.quorum == "global"

    @property
    def uses_fallbacks(self) -> bool:
        """Whether its quorums are sloppy."""
        return self.sloppy and not self.is_strong

    @property
    def effective_pr(self) -> int | None:
        """`pr` as far as the table's other settings let it apply."""
        return min(self.pr, self.r) if self.pr is not None and self.uses_fallbacks else None

    @property
    def allows_partial_reads(self) -> bool:
        """Whether its reads may succeed with fewer than R owners and no hint."""
        return self.uses_fallbacks and self.pr is not None and self.pr < self.r

    @property
    def is_settling(self) -> bool:
        """Whether it was altered and its owners are not yet in sync."""
        return False

    # The tables of an epoch override these placements (dynamo.model.effective_tables).

    @cached_property
    def placement(self) -> Placement:
        """All owners, in every region. Repair and garbage collection use them."""
        return self.n

    @cached_property
    def serving(self) -> Placement:
        """The N owners among which this region's requests find their quorum."""
        return self.n

    @cached_property
    def established(self) -> Placement:
        """The serving owners that a transition neither adds nor removes."""
        return self.n

    @cached_property
    def sides(self) -> tuple[Placement, Placement]:
        """All owners before and after a transition; the same if there is none."""
        return self.n, self.n

    @cached_property
    def quorum_groups(self) -> tuple[Placement, ...]:
        """The sets of owners that acknowledge writes on their own: one per region if local."""
        return (self.n,)

    @cached_property
    def is_strong(self) -> bool:
        """Whether its items are linearizable registers (dynamo.strong)."""
        return self.conflict_rule == "strong"

    @cached_property
    def extra(self) -> int:
        """Responses needed in addition to R and W while N changes (dynamo.model.schema)."""
        return 0

    @cached_property
    def n_least(self) -> int:
        """The N to which R and W refer: while N changes, the smaller of the two."""
        return self.n - self.extra

    @property
    def w_least(self) -> int:
        """The minimum number of owners that hold an acknowledged write."""
        return self.w

    @property
    def r_overlapping(self) -> int:
        """The smallest R that overlaps every write quorum."""
        return max(self.n_least - self.w_least + 1, 1)

    def validate(self) -> None:
        """Raise ConfigError unless 1 <= R, W <= N and every field is legal."""
        path = f"tables.{self.name}"
        check_name(path, self.name)
        check_integer(f"{path}.id", self.id, 1, TABLE_ID_MAX)
        for letter in "nrw":
            check_integer(f"{path}.{letter}", getattr(self, letter), 1)
        if self.r > self.n:
            raise ConfigError(f"{path}.r", f"R={self.r} is above N={self.n}; lower R or raise N")
        if self.w > self.n:
            raise ConfigError(f"{path}.w", f"W={self.w} is above N={self.n}; lower W or raise N")
        check_choice(f"{path}.conflict_rule", self.conflict_rule, get_args(ConflictRule))
        check_boolean(f"{path}.sloppy", self.sloppy)
        if self.pr is not None:
            check_integer(f"{path}.pr", self.pr, 0)
        check_choice(f"{path}.compression", self.compression, get_args(Compression))
        check_choice(f"{path}.quorum", self.quorum, get_args(QuorumScope))
        if self.quorum == "global" and not self.regions:
            raise ConfigError(f"{path}.quorum", "global needs `regions`, such as {eu: 2, us: 2}")
        for name in ("value_bytes_max", "siblings_max"):
            if getattr(self, name) is not None:
                check_integer(f"{path}.{name}", getattr(self, name), 1)
        if self.codec is not None:
            check_choice(f"{path}.codec", self.codec, get_args(CodecName))
            if self.conflict_rule == "crdt":
                raise ConfigError(f"{path}.codec", "a CRDT table has no plain values; omit it")
        if self.ttl is not None:
            self._validate_ttl(f"{path}.ttl", self.ttl)

    def _validate_ttl(self, path: str, ttl: str) -> None:
        try:
            duration_ms(ttl)
        except ValueError as error:
            reraise_interrupt(error)
            raise ConfigError(path, str(error)) from None
        # Epochs carry the text, and earlier releases parse only this form.
        if not re.fullmatch(r"[1-9]\d{0,8}[smhd]", ttl):
            raise ConfigError(path, f"{ttl!r} must be a whole number of s, m, h or d, such as 90s")

    @cached_property
    def ttl_ms(self) -> int:
        """The TTL in milliseconds, or 0 for no expiry."""
        return 0 if self.ttl is None else duration_ms(self.ttl)

    @cached_property
    def wire_fields(self) -> Mapping[str, Any]:
        """The fields as every epoch and cluster view repeats them."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return dict(each for each in values.items() if each not in _OMITTED_DEFAULTS.items())

    @cached_property
    def packed(self) -> bytes:
        """`wire_fields` in msgpack."""
        packed: bytes = msgpack.packb(self.wire_fields)
        return packed


SETTING_NAMES = tuple(field.name for field in fields(TableConfig) if field.name != "former_ttls")
"""The fields that users see and set."""


def parse_regions(path: str, value: object) -> tuple[tuple[str, int], ...]:
    """Parse replicas by region: a mapping, pairs, or text such as `eu:3,us:3`.

    Raises ConfigError.
    """
    entries: object = value
    if isinstance(value, str):
        parts = [part.partition(":") for part in value.split(",")]
        entries = [(name.strip(), parse_count(count)) for name, _, count in parts]
    elif isinstance(value, Mapping):
        entries = list(value.items())
    if not isinstance(entries, list | tuple) or not all(
        isinstance(entry, list | tuple) and len(entry) == 2 and entry[1] != "" for entry in entries
    ):
        raise ConfigError(path, f"{value!r:.200} must give replicas by region, such as eu:3,us:3")
    for name, count in entries:
        check_name(path, name)
        check_integer(f"{path}.{name}", count, 1, N_LIMIT)
    check_unique("region", ((path, name) for name, _ in entries))
    return tuple((name, count) for name, count in entries)


def format_regions(regions: Iterable[tuple[str, int]]) -> str:
    """Return replicas by region as `parse_regions` reads them."""
    return ",".join(f"{name}:{count}" for name, count in regions)


def parse_count(text: str) -> int | str:
    text = text.strip()
    return int(text) if text.isascii() and text.isdigit() and len(text) < 10 else text
