"""Cluster, node and table configuration, as immutable values validated on construction.

The cluster id, Q, the hash and the `Limits` at the cluster's founding form a fingerprint that is
compared in the handshake. Field docstrings generate docs/reference/configuration.md.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from dataclasses import astuple, dataclass, field
from functools import cached_property
from hashlib import blake2b
from typing import Literal, get_args

from dynamo.limits import (
    PRESETS,
    ConfigError,
    Limits,
    NodeLimits,
    Timing,
    check_boolean,
    check_choice,
    check_integer,
    check_name,
    check_unique,
)
from dynamo.model.placements import REGIONS_MAX
from dynamo.model.table_config import (
    N_LIMIT,
    STRONG_IS_GLOBAL,
    CodecName,
    Compression,
    ConflictRule,
    QuorumScope,
    TableConfig,
    format_regions,
    parse_count,
    parse_regions,
)
from dynamo.model.types import NodeId, TableId
from dynamo.model.workers import WORKERS_MAX, index_of, name_worker, node_of
from dynamo.util.addresses import format_address

__all__ = [
    "LOCAL_ID",
    "NODES_MAX",
    "N_LIMIT",
    "PRESETS",
    "STRONG_IS_GLOBAL",
    "SUPPORTED_PARTITIONS",
    "ClusterConfig",
    "CodecName",
    "Compression",
    "ConfigError",
    "ConflictRule",
    "ConsoleConfig",
    "Durability",
    "Limits",
    "NodeConfig",
    "NodeLimits",
    "QuorumScope",
    "SecurityConfig",
    "Shaping",
    "TableConfig",
    "Timing",
    "TlsConfig",
    "builtin",
    "format_regions",
    "parse_regions",
]

Durability = Literal["fsync", "interval", "memory"]
WorkerCount = int | Literal["auto"]

LOCAL_ID = "local"
"""A placeholder cluster id, which `dynamo-node` replaces with a random one."""

NODES_MAX = 100
"""The most nodes with which a cluster is founded, or to which it grows. The built-in cluster's
three port ranges are that far apart."""

SUPPORTED_PARTITIONS = 4096
"""The most partitions of a new cluster. Each ring change takes time in proportion to them."""

PARTITIONS_MAX = 1 << 16
"""Item keys hold a partition in two bytes."""

WORKER_DIRECTORY = "worker-"
"""Followed by its number, the directory of a further worker within that of its node."""

HASH = "mmh3-x64-128"

_CLUSTER_ID = re.compile(r"[0-9a-f]{16,64}")


@dataclass(frozen=True)
class Shaping:
    """Artificial delays on a node's outgoing frames, for experiments."""

    delays_ms: Mapping[str, float] = field(default_factory=dict, hash=False)
    """One-way delay by node or client name, such as `{n2: 35}`. A region's name stands for the
    clients that prefer that region."""
    clients_ms: float = 0
    """Delay to all other clients. Clients add none, so this is their round-trip time."""
    scatter_ms: float = 0
    """Mean of an additional, exponentially distributed delay per message to a node."""
    lost_share: float = 0
    """Fraction of traffic to nodes that is resent after 200 ms, blocking what follows it."""

    def validate(self, path: str) -> None:
        """Raise ConfigError for a delay above one minute or a fraction outside 0 to 1."""
        if not isinstance(self.delays_ms, Mapping):
            raise ConfigError(
                f"{path}.delays_ms",
                f"{self.delays_ms!r} must map names to delays, such as {{n2: 35, n3: 40}}",
            )
        for name, delay_ms in self.delays_ms.items():
            _check_number(f"{path}.delays_ms.{name}", delay_ms, 60_000)
        _check_number(f"{path}.clients_ms", self.clients_ms, 60_000)
        _check_number(f"{path}.scatter_ms", self.scatter_ms, 60_000)
        _check_number(f"{path}.lost_share", self.lost_share, 1)


class _UnsetHost(str):
    """The node's name as the value of an omitted `host`. It survives `dataclasses.replace`."""


@dataclass(frozen=True)
class NodeConfig:
    """A node's addresses, placement and storage."""

    name: NodeId
    port: int
    """Native protocol port, for peers and Python clients."""
    grpc_port: int = 0
    """gRPC port; 0 means `port` + 100."""
    metrics_port: int = 0
    """HTTP port for /console, /metrics and /health; 0 means `port` + 200."""
    address: str = "127.0.0.1"
    """Advertised address. Beyond loopback it needs `security.tls` or `--allow-unauthenticated`."""
    listen_address: str = ""
    """Address to bind, if it differs from `address` (containers, NAT, proxies)."""
    listen_port: int = 0
    """Native protocol port to bind, if it differs from `port`."""
    host: str = ""
    """Failure domain: replicas avoid sharing a host. By default, nodes with the same `address` and
    `zone` share one. It applies when the node enters the ring; `dynamo member commit hosts` changes
    it later."""
    zone: str = ""
    """Rack or availability zone: a region's replicas are spread over zones where possible."""
    weight: float = 1
    """Relative share of the data and load; 0 means none."""
    data: str = ""
    """Data directory, relative to the working directory. Defaults to `data/NAME`."""
    durability: Durability = "fsync"
    """`fsync` acknowledges writes after syncing them; `interval` before, so a power loss can lose
    `interval_ms` of writes; `memory` never writes to disk. The durability and consistency
    guarantees require `fsync`. With `interval`, a node serves no strong or transactional table."""
    interval_ms: int = 100
    """Time between syncs in `interval` mode. Raising it risks more writes; lowering it syncs more
    often."""
    limits: NodeLimits = field(default_factory=NodeLimits)
    shaping: Shaping = field(default_factory=Shaping)
    tracing: bool = False
    """Export OpenTelemetry traces. It needs the `tracing` extra."""
    region: str = ""
    """The region that the node belongs to, such as `eu`. Set it for all nodes or for none. It
    applies when the node enters the ring."""
    workers: WorkerCount = 1
    """Processes that divide the node's data and load, one core each; `auto` is one per core, up to
    100, if each has 512 MiB of memory. They use the native ports from `port` upwards, and share the
    other two. `limits` apply to each. After a restart with another number, the node moves its data
    between its workers."""

    def __post_init__(self) -> None:
        port = self.port if isinstance(self.port, int) else 0
        object.__setattr__(self, "grpc_port", self.grpc_port or port + 100)
        object.__setattr__(self, "metrics_port", self.metrics_port or port + 200)
        object.__setattr__(self, "host", self.host or _UnsetHost(self.name))
        object.__setattr__(self, "data", self.data or f"data/{self.name}")
        self.validate()

    def validate(self) -> None:
        """Raise ConfigError if a field is invalid."""
        path = f"nodes.{self.name}"
        check_name(path, self.name)
        for name in ("port", "grpc_port", "metrics_port"):
            check_integer(f"{path}.{name}", getattr(self, name), 1, 65_535)
        check_integer(f"{path}.listen_port", self.listen_port, 0, 65_535)
        for name in ("address", "listen_address", "host", "zone", "data"):
            if not isinstance(getattr(self, name), str):
                raise ConfigError(
                    f"{path}.{name}", f"{getattr(self, name)!r} must be text; use quotes"
                )
        if self.region != "":
            check_name(f"{path}.region", self.region)
        if not isinstance(self.weight, int | float) or not 0 <= self.weight < 1e6:
            raise ConfigError(f"{path}.weight", f"{self.weight!r} must be a number from 0 to 1e6")
        check_choice(f"{path}.durability", self.durability, get_args(Durability))
        check_integer(f"{path}.interval_ms", self.interval_ms, 1)
        check_boolean(f"{path}.tracing", self.tracing)
        if self.workers != "auto":
            _check_workers(f"{path}.workers", self.workers)
            if (last := max(self.port, self.listen_port) + self.workers - 1) > 65_535:
                raise ConfigError(f"{path}.workers", f"the last needs port {last}; lower `port`")
        self.limits.validate(f"{path}.limits")
        self.shaping.validate(f"{path}.shaping")

    def ports(self) -> tuple[int, int, int]:
        """Return the native, gRPC and metrics ports to bind."""
        return self.listen_port or self.port, self.grpc_port, self.metrics_port

    def as_worker(self, index: int) -> NodeConfig:
        """Return the settings of one of the node's workers; the first has the node's own."""
        if not index:
            return self
        worker = copy(self)  # without validation, which refuses a worker's name
        vars(worker).update(
            name=name_worker(self.name, index),
            port=self.port + index,
            listen_port=self.listen_port and self.listen_port + index,
            data=f"{self.data}/{WORKER_DIRECTORY}{index}",
        )
        return worker

    def list_workers(self) -> list[NodeConfig]:
        """Return the settings of each worker; of the first only, while `workers` is `auto`."""
        return [*map(self.as_worker, range(1 if self.workers == "auto" else self.workers))]

    @property
    def configured_host(self) -> str:
        """`host`, or empty if it was omitted (dynamo.ring.hosts)."""
        return "" if isinstance(self.host, _UnsetHost) else self.host

    @property
    def listens_at(self) -> str:
        """The address to which the node binds its ports."""
        return self.listen_address or self.address

    @property
    def seed(self) -> str:
        """The advertised HOST:PORT of the native protocol."""
        return self.place(self.port)

    def place(self, port: int) -> str:
        """One of the node's ports as HOST:PORT."""
        return format_address(self.address, port)


@dataclass(frozen=True)
class TlsConfig:
    """TLS on all three ports, and mutual TLS between nodes. Without this section there is none."""

    mode: Literal["required", "optional"] = "required"
    """`required` refuses plaintext. `optional` accepts both and dials TLS where the peer has it; it
    authenticates nobody, and is for moving a running cluster to TLS."""
    directory: str = "certs"
    """The directory of the next three files, relative to the working directory."""
    ca: str = "ca.crt"
    """The trusted CA certificates, in PEM format."""
    cert: str = "node.{name}.crt"
    """The node's certificate, followed by any intermediates. `{name}` is the node's name."""
    key: str = "node.{name}.key"
    """The certificate's private key, without a passphrase."""
    client_certificates: Literal["auto", "required", "optional"] = "auto"
    """Whether TLS clients need a certificate. `auto`: unless `authorization` is `required`."""

    def __post_init__(self) -> None:
        path = "security.tls"
        check_choice(f"{path}.mode", self.mode, ("required", "optional"))
        choices = ("auto", "required", "optional")
        check_choice(f"{path}.client_certificates", self.client_certificates, choices)
        for name in ("directory", "ca", "cert", "key"):
            value = getattr(self, name)
            if not isinstance(value, str) or not value or "\0" in value:
                raise ConfigError(f"{path}.{name}", f"{value!r} must be a path; use quotes")


@dataclass(frozen=True)
class ConsoleConfig:
    """The web console at /console on the metrics port."""

    access: Literal["local", "status", "open", "disabled"] = "local"
    """Clients served without credentials, unless `authorization` is `required`: `local` only the
    node's own host; `status` also other hosts, without keys and values; `open` everyone.
    `disabled` always turns the console off."""
    hosts: tuple[str, ...] = ()
    """DNS names by which browsers reach the console without TLS, besides `localhost` and the node's
    `address`. Other names are refused, which defeats DNS rebinding."""

    def __post_init__(self) -> None:
        path, hosts = "security.console", self.hosts
        check_choice(f"{path}.access", self.access, ("local", "status", "open", "disabled"))
        if not isinstance(hosts, list | tuple) or not all(
            isinstance(host, str) and re.fullmatch(r"[\w.-]+", host) for host in hosts
        ):
            raise ConfigError(
                f"{path}.hosts", f"{hosts!r} must list names without ports, such as [db.internal]"
            )
        object.__setattr__(self, "hosts", tuple(hosts))


@dataclass(frozen=True)
class SecurityConfig:
    """Protection of connections and data. These settings may differ between nodes."""

    tls: TlsConfig | None = None
    encryption_key_file: str = ""
    """Encrypt the node's data with the keys in this file, from `dynamo-node keys create`. The path
    is relative to the working directory. Once set, the node cannot start without it."""
    authorization: Literal["disabled", "permissive", "required"] = "disabled"
    """`required` denies whatever no role grants, and needs `tls.mode: required`. `permissive`
    serves such requests and records them in the audit log; use it to introduce users."""
    admins: tuple[str, ...] = ("root",)
    """The names in client certificates that may do everything. No command can change them, so no
    command can lock everybody out."""
    console: ConsoleConfig = field(default_factory=ConsoleConfig)
    plaintext_copies: bool = False
    """Let snapshots and backups of an encrypted node be unencrypted without `--plaintext`, with a
    warning."""

    def __post_init__(self) -> None:
        if type(self.plaintext_copies) is not bool:
            problem = f"{self.plaintext_copies!r} must be true or false"
            raise ConfigError("security.plaintext_copies", problem)
        path, mode = "security.authorization", self.authorization
        check_choice(path, mode, ("disabled", "permissive", "required"))
        if not isinstance(self.admins, list | tuple) or not self.admins:
            raise ConfigError(
                "security.admins", f"{self.admins!r} must list at least one name, such as [root]"
            )
        object.__setattr__(self, "admins", tuple(self.admins))
        for name in self.admins:
            check_name("security.admins", name)
        if mode != "disabled" and self.tls is None:
            raise ConfigError(path, f"{mode} needs TLS to identify anybody; add security.tls")
        if mode == "required" and self.tls is not None and self.tls.mode != "required":
            raise ConfigError(
                path,
                "required needs security.tls.mode: required, or a plaintext client could pose as a "
                "node; use permissive until then",
            )

    @property
    def requires_client_certificates(self) -> bool:
        """Whether a TLS client without a certificate is refused."""
        if self.tls is not None and self.tls.client_certificates == "auto":
            return self.authorization != "required"
        return self.tls is not None and self.tls.client_certificates == "required"


@dataclass(frozen=True)
class ClusterConfig:
    """A cluster's identity, ring and initial nodes and tables."""

    name: str
    """Display name."""
    id: str
    """16 to 64 random hex digits, or `local` for a cluster on one machine. Peers with a different
    id are rejected."""
    nodes: tuple[NodeConfig, ...]
    tables: tuple[TableConfig, ...]
    partitions: int = 256
    """Q: a power of two up to 4,096, fixed at creation. The load is even with at least 4 per node
    and 2 per worker. Raising it balances more finely and leaves room to grow, but enlarges the
    ring."""
    hash: str = HASH
    """Key hash function. Only the default is supported."""
    limits: Limits = field(default_factory=Limits)
    timing: Timing = field(default_factory=Timing)
    security: SecurityConfig = field(default_factory=SecurityConfig)
    founding_limits: Limits | None = None
    """The `limits` with which the cluster was first started; `{}` stands for the defaults. They are
    part of the fingerprint that identifies the cluster, and the nodes store them. Set this if you
    have changed `limits`, so that the fingerprint survives the loss of every disk."""

    def __post_init__(self) -> None:
        self.validate()

    def node(self, name: str) -> NodeConfig:
        """The node or worker called `name`. Raises ConfigError if there is none."""
        found = self._nodes.get(name)
        if found is not None:
            return found
        if index_of(name) and node_of(name) in self._nodes:
            return self._nodes[node_of(name)].as_worker(index_of(name))
        known = ", ".join(node.name for node in self.nodes)
        raise ConfigError("nodes", f"unknown node {name}; choose from {known}")

    def addresses(self, worker: str = "") -> dict[NodeId, tuple[str, int]]:
        """Return each node's advertised host and port, and also those of `worker`."""
        nodes = (*self.nodes, self.node(worker)) if index_of(worker) else self.nodes
        return {node.name: (node.address, node.port) for node in nodes}

    @cached_property
    def members(self) -> tuple[NodeConfig, ...]:
        """The workers of all nodes."""
        return tuple(worker for node in self.nodes for worker in node.list_workers())

    @property
    def regions(self) -> tuple[str, ...]:
        """The nodes' regions, in the order of their first nodes."""
        return tuple(dict.fromkeys(node.region for node in self.nodes if node.region))

    def table(self, name: str) -> TableConfig | None:
        """The table called `name`, if any."""
        return self._tables.get(name)

    def table_by_id(self, id: TableId) -> TableConfig | None:
        """The table with that number, if any."""
        return self._tables_by_id.get(id)

    @cached_property
    def _nodes(self) -> dict[str, NodeConfig]:
        return {node.name: node for node in reversed(self.nodes)}

    @cached_property
    def _tables(self) -> dict[str, TableConfig]:
        return {table.name: table for table in self.tables}

    @cached_property
    def _tables_by_id(self) -> dict[TableId, TableConfig]:
        return {table.id: table for table in self.tables}

    def with_tables(self, tables: tuple[TableConfig, ...]) -> ClusterConfig:
        """Return a copy with other tables, unvalidated: N may count nodes that joined later."""
        updated = copy(self)
        for name in ("_tables", "_tables_by_id"):
            updated.__dict__.pop(name, None)
        object.__setattr__(updated, "tables", tables)
        return updated

    def fingerprint(self) -> bytes:
        """Return a 16-byte digest of the cluster id, Q, hash and founding `Limits`."""
        return self._hash_identity(astuple(self.founding_limits or self.limits))

    def is_same_cluster(self, fingerprint: bytes, founding_limits: Sequence[int]) -> bool:
        """Return whether a node that announces these has this cluster's id, Q and hash."""
        return fingerprint in (self.fingerprint(), self._hash_identity(founding_limits))

    def _hash_identity(self, limits: Sequence[int]) -> bytes:
        parts = (self.id, self.partitions, self.hash, *limits)
        return blake2b(repr(parts).encode(), digest_size=16).digest()

    def validate(self) -> None:
        """Raise ConfigError for the first invalid field."""
        check_name("cluster.name", self.name)
        check_cluster_id(self.id)
        if not isinstance(key_file := self.security.encryption_key_file, str):
            raise ConfigError("security.encryption_key_file", f"{key_file!r} must be a path")
        self._validate_ring()
        self._validate_nodes()
        self._validate_tables()
        self._validate_regions()

    def _validate_ring(self) -> None:
        path = "cluster.partitions"
        check_integer(path, self.partitions, 1, PARTITIONS_MAX)
        if self.partitions & (self.partitions - 1):
            raise ConfigError(path, f"Q={self.partitions} must be a power of two")
        check_choice("cluster.hash", self.hash, (HASH,))

    def _validate_nodes(self) -> None:
        if not self.nodes:
            raise ConfigError("nodes", "a cluster needs at least one node")
        check_unique("name", ((f"nodes.{node.name}", node.name) for node in self.nodes))
        taken: dict[tuple[str, str, int], str] = {}
        for node in self.nodes:
            path = f"nodes.{node.name}"
            ports = [*zip(("port", "grpc_port", "metrics_port"), node.ports(), strict=True)]
            ports += [("workers", worker.ports()[0]) for worker in node.list_workers()[1:]]
            for kind, port in ports:
                other = taken.setdefault(
                    (node.address, node.listens_at, port), f"{node.name}'s {kind}"
                )
                if other != f"{node.name}'s {kind}":
                    remedy = "choose another port"
                    if kind == "workers" or other.endswith("workers"):
                        remedy += ": each worker uses one, from `port` upwards"
                    raise ConfigError(f"{path}.{kind}", f"{port} is already {other}; {remedy}")
            if node.limits.link_bytes_max < self.limits.frame_bytes_max:
                raise ConfigError(
                    f"{path}.limits.link_bytes_max",
                    f"{node.limits.link_bytes_max} is below frame_bytes_max="
                    f"{self.limits.frame_bytes_max}; raise it to fit the largest frame",
                )
            if node.limits.memory_table_bytes_max < 2 * self.limits.record_bytes_max:
                raise ConfigError(
                    f"{path}.limits.memory_table_bytes_max",
                    f"{node.limits.memory_table_bytes_max} is below 2 x record_bytes_max="
                    f"{self.limits.record_bytes_max}; raise it to fit the largest record",
                )
        check_unique("address", ((f"nodes.{node.name}.port", node.seed) for node in self.nodes))

    def _validate_tables(self) -> None:
        check_unique("name", ((f"tables.{table.name}", table.name) for table in self.tables))
        check_unique("id", ((f"tables.{table.name}.id", table.id) for table in self.tables))
        data_nodes = sum(node.weight > 0 for node in self.nodes)
        for table in self.tables:
            path = f"tables.{table.name}"
            if table.n > data_nodes:
                raise ConfigError(
                    f"{path}.n",
                    f"N={table.n} is above the {data_nodes} nodes that can hold a copy; "
                    "lower N or add nodes",
                )
            for name in ("value_bytes_max", "siblings_max"):
                bound, maximum = getattr(table, name), getattr(self.limits, name)
                if bound is not None and bound > maximum:
                    raise ConfigError(f"{path}.{name}", f"{bound} is above limits.{name}={maximum}")

    def _validate_regions(self) -> None:
        regions = self.regions
        if len(regions) > REGIONS_MAX:
            raise ConfigError("nodes", f"{len(regions)} regions are more than {REGIONS_MAX}")
        holders = dict.fromkeys(regions, 0)
        for node in self.nodes if regions else ():
            if not node.region:
                problem = (
                    f"it is missing, but other nodes have one; choose from {', '.join(regions)}"
                )
                raise ConfigError(f"nodes.{node.name}.region", problem)
            holders[node.region] += node.weight > 0
        for table in self.tables:
            check_table_regions(table.name, table.regions or _in_first(regions, table.n), holders)


def builtin(
    nodes: int = 3,
    data: str = "data",
    port: int = 7400,
    id: str = LOCAL_ID,
    regions: str | Sequence[str] = (),
) -> ClusterConfig:
    """Return the built-in cluster: n1, n2, … on loopback, with example tables.

    Node i listens on port+i-1 (gRPC +100, metrics +200) and stores data in DATA/ni. N, R and W are
    capped at the number of nodes. Above 64 nodes, Q grows to stay at least 4 x that number.

    With `regions`, such as "eu,us", each has `nodes` nodes (eu1, eu2, …) and replicas of every
    local table. Raises ConfigError.
    """
    check_integer("nodes", nodes, 1, NODES_MAX)
    names = parse_region_names("regions", regions)
    if len(names) * nodes > NODES_MAX:
        problem = f"{len(names)} regions of {nodes} nodes are more than {NODES_MAX}; use fewer"
        raise ConfigError("nodes", problem)
    places = [(_name_node(at, i + 1), at) for at in names or ("",) for i in range(nodes)]
    members = tuple(
        NodeConfig(name, port + i, data=f"{data}/{name}", region=region)
        for i, (name, region) in enumerate(places)
    )
    n, quorum = min(3, nodes), min(2, nodes)
    each = tuple((name, n) for name in names)
    majority = _spread_majority(names, nodes) if len(names) > 1 else each
    tables = (
        TableConfig("cart", TableId(1), n, quorum, quorum, "siblings", regions=each, pr=0),
        TableConfig("session", TableId(2), n, quorum, quorum, "lww", sloppy=False, regions=each),
        TableConfig("catalog", TableId(3), n, 1, quorum, "lww", regions=each),
        TableConfig("document", TableId(7), n, quorum, quorum, "crdt", regions=each),
        TableConfig("ledger", TableId(8), n, quorum, quorum, "strong", regions=majority),
    )
    partitions = max(256, 1 << (4 * len(members) - 1).bit_length())
    return ClusterConfig("local", id, members, tables, partitions, timing=PRESETS["local"])


def _name_node(region: str, number: int) -> NodeId:
    separator = "-" if region[-1:].isdigit() else ""
    return NodeId(f"{region or 'n'}{separator}{number}")


def _spread_majority(regions: Sequence[str], nodes: int) -> tuple[tuple[str, int], ...]:
    """Return up to five replicas, at most two in a region, so that no region has a majority."""
    return tuple(Counter((list(regions) * min(2, nodes))[:5]).items())


def parse_workers(path: str, text: str) -> WorkerCount:
    """Parse a number of workers, or `auto`. Raises ConfigError."""
    if text == "auto":
        return "auto"
    _check_workers(path, parse_count(text))
    return int(text)


def _check_workers(path: str, count: object) -> None:
    if type(count) is not int or not 1 <= count <= WORKERS_MAX:
        raise ConfigError(path, f"{count!r} must be `auto` or a number from 1 to {WORKERS_MAX}")


def parse_region_names(path: str, value: str | Sequence[str]) -> tuple[str, ...]:
    """Parse distinct names, given as a sequence or as text such as `eu,us`. Raises ConfigError."""
    names = [name.strip() for name in value.split(",")] if isinstance(value, str) else value
    for name in names:
        check_name(path, name)
    check_unique("region", ((path, name) for name in names))
    if len(names) > REGIONS_MAX:
        raise ConfigError(path, f"{len(names)} regions are more than {REGIONS_MAX}; use fewer")
    return tuple(names)


def check_table_regions(
    table: str, regions: Iterable[tuple[str, int]], holders: Mapping[str, int]
) -> None:
    """Raise ConfigError unless each region exists and has enough nodes that hold data."""
    path = f"tables.{table}.regions"
    for name, count in regions:
        if name not in holders:
            known = f"choose from {', '.join(holders)}" if holders else "the cluster has no regions"
            raise ConfigError(path, f"unknown region {name}; {known}")
        if count > holders[name]:
            raise ConfigError(
                path,
                f"{count} replicas are more than the {holders[name]} nodes of {name} that hold "
                "data; lower the number or add nodes",
            )


def _in_first(regions: tuple[str, ...], n: int) -> tuple[tuple[str, int], ...]:
    return tuple((name, n) for name in regions[:1])


def check_cluster_id(id: object, path: str = "cluster.id") -> None:
    """Raise ConfigError unless `id` is 16 to 64 hex digits or the template's `local`."""
    if id != LOCAL_ID and not (isinstance(id, str) and _CLUSTER_ID.fullmatch(id)):
        raise ConfigError(
            path,
            f"{id!r} must be 16 to 64 random hex digits (in quotes if all are decimal), or "
            f"`{LOCAL_ID}` for a cluster on one machine",
        )


def digest_cluster_id(id: str) -> str:
    """Return a value by which a client can recognize a cluster's id without learning it."""
    return blake2b(id.encode(), digest_size=16).hexdigest()


def _check_number(path: str, value: object, maximum: int) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= maximum:
        raise ConfigError(path, f"{value!r} must be a number from 0 to {maximum}")
