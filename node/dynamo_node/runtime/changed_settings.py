"""Compare a starting node's settings with its last start and its running peers.

Invariants: a change of `limits` keeps the cluster's fingerprint. A node whose settings are those of
its last start is never refused.

See design/security.md#changed-settings.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple, replace
from hashlib import sha256
from pathlib import Path

import msgspec
import structlog

from dynamo.config import ClusterConfig, ConfigError, Limits
from dynamo.errors import TlsFailed
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE
from dynamo.membership.topology import Topology
from dynamo.membership.upgrade import load_protocol
from dynamo.model.workers import index_of
from dynamo.protocol import FIXED_FINGERPRINT_PROTOCOL
from dynamo.repair.recovery.rebuild import MISSING
from dynamo.storage.files import NO_ROOM
from dynamo.storage.port import Engine
from dynamo.toolkit.process.files import write_atomically
from dynamo.util.addresses import format_address
from dynamo.wire import Hello
from dynamo.wire.tls.errors import TLS_REQUIRED
from dynamo_node.config import rollout
from dynamo_node.config.layout import UNAPPLIED_EDITS, Layout, describe_layout, list_unapplied_edits
from dynamo_node.config.rollout import StartSettings
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.join import JOINING, fetch_topology, greet

LAST_START = "settings.json"
"""In a node's directory, so that it outlasts a quarantine and `durability: memory`."""


def has_fixed_fingerprint(store: Engine) -> bool:
    """Return whether a store's cluster keeps its fingerprint when `limits` changes."""
    return load_protocol(store.get_meta) >= FIXED_FINGERPRINT_PROTOCOL


def announce_settings(
    ours: Hello, theirs: Hello | None, config: ClusterConfig, stored_protocol: int
) -> Hello:
    """Add what a starting node needs to a running node's handshake."""
    if theirs is not None and theirs.role == "client":
        if theirs.name != JOINING:
            return ours
        ours = ours._replace(
            limits=astuple(config.limits),
            authorization=config.security.authorization,
            layout=describe_layout(config).compute_digest(),
            active_protocol=stored_protocol,
        )
    return ours._replace(founding_limits=astuple(config.founding_limits or config.limits))


class SettingsCheck:
    """The check of one start."""

    def __init__(
        self, config: ClusterConfig, name: str, tls: NodeTls | None, *, is_recorded: bool
    ) -> None:
        self.config = config
        """After `run`, it has the cluster's founding limits."""
        self._me, self._tls, self._configured = config.node(name), tls, config.founding_limits
        self._file = Path(self._me.data, LAST_START)
        # A further worker gets its configuration from the first, which has checked it.
        self._is_recorded = is_recorded and not index_of(name)

    async def run(
        self, store: Engine, topology: Topology, seeds: Sequence[str], *, is_founder: bool
    ) -> None:
        """Accept and record the settings. Raises ConfigError, or CannotStart because of peers."""
        if (stored := topology.ring.partitions) != self.config.partitions:
            problem = f"the data has {stored}, not {self.config.partitions}"
            raise ConfigError("cluster.partitions", f"{problem}, and {rollout.FIXED_PARTITIONS}")
        if not (self._is_recorded and self._file.parent.is_dir()):
            return
        recorded, is_empty = self._read_last(), store.get_meta(EPOCH_STATE) is None
        last = msgspec.structs.replace(recorded, layout=None) if recorded else None
        is_fixed = has_fixed_fingerprint(store)
        if last and not is_founder and (is_fixed or last.limits == self.config.limits):
            self._adopt(last.founding_limits)
        # A node that has yet to rebuild may have met no peer, and have a wrong fingerprint.
        is_settled = last == self._describe() and not (is_empty or store.get_meta(MISSING))
        if not is_settled and (last or not is_founder):
            by_seed, failures = await self._survey(topology, seeds)
            peers = [*by_seed.values()]
            self._learn(peers)
            if last != self._describe() and (last or not is_empty):
                await self._refuse_conflicts(last, topology, peers, failures)
        if recorded and recorded.layout and not is_empty:
            await self._check_layout_edits(recorded.layout, topology)
        self._record(recorded)

    async def fetch_running_topology(self, initial: Topology) -> Topology | None:
        """Return the topology of a running member of this cluster, or None if none responds."""
        if not self._is_recorded:
            return None
        peers, _ = await self._survey(initial, ())
        if peers:
            with suppress(CannotStart):
                return await fetch_topology(",".join(peers), self.config, self._tls)
        return None

    def _describe(self) -> StartSettings:
        config, me, digest = self.config, self._me, ""
        if self._tls is not None:
            tls = self._tls.credentials
            parts = tls.allows_plaintext, sorted(tls.trusted), str(tls.files.cert), tls.expiry
            digest = sha256(repr(parts).encode()).hexdigest()[:16]
        founding, mode = config.founding_limits or config.limits, config.security.authorization
        return StartSettings(founding, config.limits, me.address, me.durability, mode, digest)

    def _read_last(self) -> StartSettings | None:
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=StartSettings)
        except FileNotFoundError, msgspec.DecodeError, UnicodeError:
            return None

    def _record(self, last: StartSettings | None) -> None:
        new = msgspec.structs.replace(self._describe(), layout=describe_layout(self.config))
        try:
            if new != last:
                write_atomically(self._file, f"{msgspec.json.encode(new).decode()}\n")
        except OSError as error:
            if error.errno not in NO_ROOM:  # A full node must start, and asks its peers again.
                raise

    def _adopt(self, founding: Limits) -> None:
        if self._configured is None:
            kept = None if founding == self.config.limits else founding
            if kept != self.config.founding_limits:
                self.config = replace(self.config, founding_limits=kept)

    def _learn(self, peers: Sequence[Hello]) -> None:
        """Take the founding limits of the peers with the newest ring, preferably of a voter."""
        known = [
            peer
            for peer in peers
            if peer.founding_limits
            and self.config.is_same_cluster(peer.cluster, peer.founding_limits)
        ]
        if known:
            self._adopt(Limits(*max(known, key=lambda at: (at.epoch, at.votes)).founding_limits))

    async def _survey(
        self, topology: Topology, seeds: Sequence[str]
    ) -> tuple[dict[str, Hello], list[str]]:
        """Return the handshakes of the running members by address, and the TLS failures."""
        addresses = [(name, (host, port)) for name, host, port in topology.addresses]
        addresses += self.config.addresses().items()
        others = {at for at in topology.members if at != self._me.name and not index_of(at)}
        peers, failures = dict[str, tuple[str, Hello]](), list[str]()

        async def visit(seed: str) -> None:
            try:
                hello = await greet(seed, None, self._tls)
            except (CannotStart, ConfigError) as error:
                if isinstance(error.__cause__, TlsFailed) or TLS_REQUIRED in str(error):
                    problem = f"no link to {seed} is possible ({error.__cause__})"
                    failures.append(f"security.tls: {problem}. {rollout.TLS_PROCEDURE}")
            else:
                if hello.incarnation and hello.name in others:
                    peers[hello.name] = seed, hello

        listed = [format_address(*at) for name, at in addresses if name in others]
        await asyncio.gather(*map(visit, {*seeds, *listed}))
        return dict(peers.values()), failures

    async def _check_layout_edits(self, last: Layout, stored: Topology) -> None:
        """Such an edit is harmless, so refuse it only as the first node while all others run."""
        new = describe_layout(self.config)
        if not any(list_unapplied_edits(last, new, stored)):
            return
        peers, _ = await self._survey(stored, ())
        current, is_first = stored, False
        if peers:  # The command may have run while this node was stopped.
            newest = max(peers, key=lambda seed: peers[seed].epoch)
            with suppress(CannotStart):
                current = await fetch_topology(newest, self.config, self._tls)
                is_first = new.compute_digest() not in {peer.layout for peer in peers.values()}
        if not (edits := [*list_unapplied_edits(last, new, current)]):
            return
        running = {peer.name for peer in peers.values()}
        absent = {at for at in current.members if not index_of(at)} - running
        if absent == {self._me.name} and is_first:
            raise CannotStart(rollout.explain_layout_edits(edits))
        structlog.get_logger().warning(UNAPPLIED_EDITS, to_apply=edits)

    async def _refuse_conflicts(
        self,
        last: StartSettings | None,
        topology: Topology,
        peers: Sequence[Hello],
        failures: list[str],
    ) -> None:
        """Most running peers must conflict, so that a misconfigured one keeps no node out."""
        new, conflicts = self._describe(), [*failures]
        strong = [table.name for table in topology.schema.tables if table.is_strong]
        for peer in peers:
            if peer.cluster != self.config.fingerprint():
                conflicts.append(rollout.explain_other_fingerprint(peer))
            elif last and (conflict := rollout.explain_conflict(last, new, peer, strong)):
                conflicts.append(conflict)
        if 2 * len(conflicts) > len(peers) + len(failures):
            raise CannotStart(min(conflicts))
        if peers and last and last.address != new.address:
            try:
                await asyncio.get_running_loop().getaddrinfo(new.address, None)
            except (OSError, UnicodeError) as error:
                raise CannotStart(
                    f"nodes.{self._me.name}.address: {new.address} does not resolve. Restore "
                    f"{last.address}, or create the DNS record first"
                ) from error
