"""Checks of each member's machine and settings: clocks, limits, disks, versions, certificates."""

from collections.abc import Iterator
from statistics import median

from dynamo.limits import Timing, count_required_clients
from dynamo.model.system_tables import INDEX_PREFIX
from dynamo.toolkit.health.fast_paths import check_fast_paths
from dynamo.toolkit.health.findings import ClusterReport, Finding, Severity
from dynamo.toolkit.health.loss_summary import NAMES_SHOWN, format_names
from dynamo.toolkit.health.reports import DiskStatus, HostFacts
from dynamo.toolkit.health.sickness import check_disk_health
from dynamo.util.quantities import format_bytes, format_count, format_elapsed

NEARLY_FULL_SHARE = 0.9
DISK_AMPLE_BYTES = 10 << 30
"""This much free space is never reported, however large the disk."""
DAY_S = 86_400
CERTIFICATE_WARNING_S = 30 * DAY_S
CERTIFICATE_CRITICAL_S = 7 * DAY_S
_CLOCK_EFFECTS = {
    "": "This node's release works with its own clock, which affects TTLs and `lww` conflicts.",
    "majority": "The node works with the cluster time meanwhile, but a second wrong clock could "
    "delete values early.",
    "holdover": "The node ignores the step meanwhile; a cluster on one host does so for an hour. "
    "If the new time is right, as after a pause of a virtual machine, no action is needed.",
    "disputed": "Until a third clock decides, TTLs last longer by the difference.",
}
_RENEWALS = {
    "node": "Renew it, for example with `dynamo-node certs create-node {name} --force`; "
    "nodes reload certificates without a restart.",
    "ca": "Add a new CA certificate to the CA file of every node and client, "
    "then renew all certificates with it.",
}


def check_clocks(cluster: ClusterReport) -> Iterator[Finding]:
    """Find clocks that differ from the others by half of `skew_ms_max`, or cannot be checked."""
    statuses = dict(cluster.statuses())
    limits = [host.skew_limit_ms for _, host in cluster.hosts()]
    limit_ms = min(filter(None, limits), default=Timing().skew_ms_max)

    def estimate_ahead_ms(name: str, other: str) -> float:
        """A slow response distorts one estimate, so take what both sides agree on."""
        theirs, mine = statuses[other].members.get(name), statuses[name].members.get(other)
        if theirs is None or mine is None:
            return 0
        return median([0, theirs.clock_ahead_ms, -mine.clock_ahead_ms])

    is_explained = any(status.clock.ahead_ms for status in statuses.values())
    for name, status in statuses.items():
        clock = status.clock
        ahead_ms: float = clock.ahead_ms
        if clock.source in ("", "disputed") or not is_explained:
            offsets = sorted((estimate_ahead_ms(name, other) for other in statuses), key=abs)
            ahead_ms = offsets[len(offsets) // 2]
        if abs(ahead_ms) > limit_ms / 2:
            is_held = clock.source == "holdover" and clock.ahead_ms
            reference = "the cluster time" if is_held else "its peers"
            yield Finding(
                "critical" if abs(ahead_ms) > limit_ms else "warning",
                f"The clock of {name} is {abs(ahead_ms):,.0f} ms "
                f"{'ahead of' if ahead_ms > 0 else 'behind'} {reference}; "
                f"`skew_ms_max` allows {limit_ms} ms",
                "Run chrony or another NTP client on every host. "
                + _CLOCK_EFFECTS.get(clock.source, _CLOCK_EFFECTS["majority"]),
                name,
            )
        elif clock.deletion_behind_ms:
            yield _describe_step(name, clock.deletion_behind_ms)
        elif clock.source == "unchecked":
            yield Finding(
                "warning",
                f"{name} has reached no other host since its start or a pause, "
                "so its clock is unchecked",
                "It deletes no expired values until then. Check the other nodes and the network.",
                name,
            )


def _describe_step(name: str, step_ms: int) -> Finding:
    return Finding(
        "warning",
        f"The clock of {name} was stepped ahead by {format_elapsed(round(step_ms / 1000))}, "
        "or its machine was off that long, so expired values stay stored for up to an hour",
        "If the new time is wrong, correct it now, and those values reappear. If it is right, as "
        "after a shutdown or a pause of a virtual machine, no action is needed.",
        name,
    )


def check_limits(cluster: ClusterReport) -> Iterator[Finding]:
    """Find nodes that lack descriptors, connections, memtable space or a fast path."""
    yield from check_fast_paths(cluster)
    yield from _compare_limits(cluster)
    for name, host in cluster.hosts():
        if host.clients_limit < count_required_clients(host.clients_configured):
            yield Finding(
                "warning",
                f"{name} may open only {host.open_files_limit:,} files, so it admits "
                f"{host.clients_limit:,} clients instead of {host.clients_configured:,}",
                "Raise the hard limit (`ulimit -n`, or `LimitNOFILE` in a systemd unit) "
                "and restart it.",
                name,
            )
        if host.clients > NEARLY_FULL_SHARE * host.clients_limit:
            is_full = host.clients > host.clients_limit  # The count includes this connection.
            is_reduced = host.clients_limit < host.clients_configured
            yield Finding(
                "critical" if is_full else "warning",
                f"{name} has {host.clients:,} of at most {host.clients_limit:,} clients"
                + (", and refuses new ones" if is_full else ""),
                "Share one connection per process, or raise "
                f"{'the open-files limit' if is_reduced else '`clients_max`'} and restart it.",
                name,
            )
        if host.memtable_bytes > NEARLY_FULL_SHARE * host.memtable_limit_bytes > 0:
            yield Finding(
                "warning",
                f"The memtable of {name} holds {format_bytes(host.memtable_bytes)} of at most "
                f"{format_bytes(host.memtable_limit_bytes)}, so writes are delayed",
                "Use faster disks or more nodes. A larger `memory_table_bytes_max` absorbs bursts.",
                name,
            )


def _compare_limits(cluster: ClusterReport) -> Iterator[Finding]:
    settings: dict[str, dict[int, list[str]]] = {}
    for name, host in cluster.hosts():
        for setting, value in host.limits.items():
            settings.setdefault(setting, {}).setdefault(value, []).append(name)
    for setting, values in settings.items():
        if len(values) > 1:
            groups = "; ".join(f"{each} on {format_names(at)}" for each, at in values.items())
            yield Finding(
                "warning",
                f"The members differ in `limits.{setting}`: {groups}",
                "Give all nodes the same `limits`, and restart the changed ones one at a time.",
            )


def check_disks(cluster: ClusterReport) -> Iterator[Finding]:
    """Find bad disks, full or damaged stores, and nodes that acknowledge unsynced writes."""
    yield from check_disk_health(cluster)
    for name, status in cluster.statuses():
        host = cluster.nodes[name].host or HostFacts()
        yield from _check_space(name, status.disk, host.disk_total_bytes)
        if status.disk.warning:
            problem = f"Compaction on {name}: {status.disk.warning}"
            yield Finding("warning", problem, "Free some space, then run `dynamo compact`.", name)
        if host.damaged_keys:
            yield Finding(
                "warning",
                f"{name} has {format_count(host.damaged_keys, 'damaged record')}",
                "Run `dynamo repair` to restore them from other replicas, and check the disk.",
                name,
            )
        if host.durability != "fsync":
            yield Finding(
                "warning",
                f"{name} has `durability: {host.durability}` and can lose acknowledged writes",
                "Set `durability: fsync` unless the data is disposable.",
                name,
            )
    yield from _check_index_keys(cluster)


def _check_index_keys(cluster: ClusterReport) -> Iterator[Finding]:
    """Attribute values become keys in an index, and encryption at rest does not cover keys."""
    names = [each.name for each in cluster.tables if each.name.startswith(INDEX_PREFIX)]
    if names and any(status.disk.encryption for _, status in cluster.statuses()):
        tables = [name.removeprefix(INDEX_PREFIX) for name in names]
        listed = format_names([cluster.long_names.get(each, each) for each in tables], NAMES_SHOWN)
        yield Finding(
            "note",
            f"Encryption at rest does not cover the index keys of {listed}: an attribute in "
            "an index's sort key is readable in the nodes' files",
            "Index a keyed hash of a confidential attribute, or encrypt the nodes' volumes.",
        )


def _check_space(name: str, disk: DiskStatus, total_bytes: int) -> Iterator[Finding]:
    low_bytes = min((1 - NEARLY_FULL_SHARE) * total_bytes, DISK_AMPLE_BYTES)
    if disk.used_bytes > NEARLY_FULL_SHARE * disk.limit_bytes > 0:
        space = f"its table has {format_bytes(disk.used_bytes)} of at most "
        space += format_bytes(disk.limit_bytes)
    elif disk.full or (disk.limit_bytes and disk.free_bytes < disk.reserve_bytes + low_bytes):
        space = f"{format_bytes(disk.free_bytes)} is free, and writes stop at "
        space += format_bytes(disk.reserve_bytes)
    else:
        return
    remedy = "Delete data or drop a table, give the node more space, or add nodes."
    if disk.full:
        yield Finding("critical", f"{name} is full and rejects writes: {space}", remedy, name)
    else:
        yield Finding("warning", f"{name} is nearly full: {space}", remedy, name)


def check_versions(cluster: ClusterReport) -> Iterator[Finding]:
    """Find mixed releases and upgrades that were not finalized."""
    by_release: dict[str, list[str]] = {}
    for name, status in cluster.statuses():
        host, protocol = cluster.nodes[name].host, f"protocol {status.protocol.supported}"
        by_release.setdefault(f"{host.release} ({protocol})" if host else protocol, []).append(name)
    versions = [status.protocol for _, status in cluster.statuses()]
    if len(by_release) > 1:
        groups = "; ".join(f"{each} on {', '.join(names)}" for each, names in by_release.items())
        yield Finding(
            "warning",
            f"The members run different releases: {groups}",
            "Upgrade the older nodes one at a time, then run `dynamo upgrade finalize`.",
        )
    elif versions and max(each.active for each in versions) < versions[0].supported:
        yield Finding(
            "note",
            f"The upgrade to protocol {versions[0].supported} is not finalized",
            "Run `dynamo upgrade finalize` once you no longer need to roll back.",
        )


def check_certificates(cluster: ClusterReport) -> Iterator[Finding]:
    """Find expiring certificates, failed reloads and ports that accept plaintext."""
    for name, host in cluster.hosts():
        for kind, expiry_s in host.certificate_expiry_s.items():
            if (left_s := expiry_s - host.wall_ms / 1000) < CERTIFICATE_WARNING_S:
                severity: Severity = "critical" if left_s < CERTIFICATE_CRITICAL_S else "warning"
                span = format_elapsed(abs(left_s))
                when = f"expires in {span}" if left_s > 0 else f"expired {span} ago"
                subject = "The CA certificate" if kind == "ca" else "The certificate"
                remedy = _RENEWALS.get(kind, "Renew it.").format(name=name)
                yield Finding(severity, f"{subject} of {name} {when}", remedy, name)
        if host.tls_reload_failed:
            yield Finding(
                "warning",
                f"{name} cannot load its changed certificate files and still uses the old ones",
                "Its log names the cause. Fix the files before the next restart, which would fail.",
                name,
            )
    exposed = [
        name
        for name, host in cluster.hosts()
        if host.listens_beyond_loopback and host.tls_mode != "required"
    ]
    if exposed:
        yield Finding(
            "warning",
            f"Anyone on the network can connect to {', '.join(exposed)} without TLS",
            "Create certificates with `dynamo-node certs init` and set `security.tls.mode` "
            "to `required`.",
        )
