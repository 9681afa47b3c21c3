"""Disk faults: slow, full, failed fsync, corrupt record, lost, rolled back.

They stay within the conditions of the durability guarantee (P1):

- Data is lost only while all disks are intact.
- A disk is replaced only if the other voters are a majority, which restores its node's vote (P10).
- An `old image` predates a boot that every peer remembers, and a `reverted snapshot` a progress
  mark. Without a witness, a rollback is indistinguishable from a crash.
- A loss while hints exist is the last of its run, because a rebuild does not copy hints.
"""

from collections.abc import Callable
from random import Random
from typing import ClassVar

import msgpack

from dynamo.errors import CorruptData
from dynamo.kernel.handshake import PEER_BOOTS
from dynamo.model.keys import is_register_key, item_of_register, partition_of_key, table_of_key
from dynamo.model.majorities import is_majority
from dynamo.model.types import ItemKey, NodeId
from dynamo.model.workers import one_per_node
from dynamo.repair.handoff.hints import is_hint_key
from dynamo.repair.recovery.boot import IDENTITY
from dynamo.repair.recovery.progress_marks import OWN_MARK, PEER_MARKS
from dynamo.repair.recovery.rollback_detection import decode_known_boots, start_number
from dynamo.testing.cluster.cluster import Cluster, Machine
from dynamo.testing.cluster.store import DISK_BYTES, Image
from dynamo.testing.faults.machine import DOWN_MS
from dynamo.testing.faults.network import EPISODE_MS, Episode

LOW_BYTES = (1 << 18, 1 << 19)
"""Free space on a nearly full disk: below the reserve, so only deletes succeed."""
VALUES_TRIED = 5
ISOLATED_STARTS = (0, 1, 5)
"""How often a rolled-back node starts and crashes before it can reach a peer."""
LOSES_DISKS = ("lost disk", "old image", "reverted snapshot", "damaged value")
"""Faults that require all disks to be intact."""
NEEDS_FSYNC = ("failed fsync",)
"""Faults that, like power loss, are injected only with `fsync` durability."""


class DiskFaults:
    KINDS: ClassVar = (
        "slow disk",
        "failed fsync",
        "full disk",
        "damaged value",
        "lost disk",
        "old image",
        "reverted snapshot",
    )
    SILENT: ClassVar = ("damaged value", "old image", "reverted snapshot")
    """Data loss that a node does not notice when it starts; the swarm draws these separately."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.rng: Random = cluster.world.rng("disk faults")
        self._machines = list(cluster.machines.values())
        self._images: dict[str, Image] = {}
        self._lost_with_hints = False

    def heal(self) -> None:
        for machine in self._machines:
            machine.disk.slowness = 1.0
            machine.disk.next_sync_fails = False
            machine.disk.files.capacity_bytes = DISK_BYTES

    def slow_disk(self) -> Episode:
        disk = self._choose_machine().disk
        disk.slowness = self.rng.choice((5.0, 30.0, 150.0))
        return self._draw_duration_ms(), lambda: setattr(disk, "slowness", 1.0)

    def failed_fsync(self) -> Episode | None:
        """Fail the next sync, which makes the process exit."""
        machine = self._choose_machine()
        runs = machine.process is not None and machine.process.accepts()
        if not runs:
            return None
        machine.disk.next_sync_fails = True

        def heal() -> None:
            machine.disk.next_sync_fails = False
            machine.start()

        return self._draw_downtime_ms() + 100.0, heal

    def full_disk(self) -> Episode:
        """Fill a disk nearly or completely."""
        files = self._choose_machine().disk.files
        left = self.rng.choice((0, 0, *LOW_BYTES))
        files.capacity_bytes -= max(0, files.free_bytes() - left)
        return self._draw_duration_ms(), lambda: setattr(files, "capacity_bytes", DISK_BYTES)

    def damaged_value(self) -> Episode | None:
        """Flip a bit in a checkpointed record that no newer write shadows."""
        machine = self._choose_machine()
        process, disk = machine.process, machine.disk
        if process is None or not process.accepts() or not self.may_lose_data():
            return None
        keys = [key for key in sorted(disk.table.values) if self._owns(machine, ItemKey(key))]
        for key in self.rng.sample(keys, min(len(keys), VALUES_TRIED)):
            original = disk.table.values[key]
            disk.table.values[key] = bytes([original[0] ^ 1]) + original[1:]
            try:
                process.store.engine.get(ItemKey(key))
            except CorruptData:
                self.note_data_loss()
                disk.lose_record(ItemKey(key))
                return self._draw_duration_ms(), lambda: None
            disk.table.values[key] = original
        return None

    def lost_disk(self) -> Episode | None:
        """Replace a disk with an empty one."""
        machine = self._choose_machine()
        if not self.may_lose_data() or not self.may_lose_vote(machine.name):
            return None
        self.note_data_loss()
        machine.lose_disk()
        return self._draw_downtime_ms(), machine.start

    def old_image(self) -> Episode | None:
        """Roll a disk back to before its node's last start, or take an image for later."""
        return self._revert(self._is_rollback_detectable)

    def reverted_snapshot(self) -> Episode | None:
        """Like `old_image`, but the node need not have restarted since the image."""
        return self._revert(
            lambda machine, image: (
                self._has_witnessed_mark(machine, image)
                or self._is_rollback_detectable(machine, image)
            )
        )

    def _revert(self, is_detectable: Callable[[Machine, Image], bool]) -> Episode | None:
        machine = self._choose_machine()
        image = self._images.get(machine.name)
        if not self.may_lose_data() or IDENTITY not in machine.disk.durable:
            return None
        if image is None or not is_detectable(machine, image):
            self._images.setdefault(machine.name, machine.disk.image())
            return None
        if not self.may_lose_vote(machine.name):
            return None
        self.note_data_loss()
        machine.lose_disk(self._images.pop(machine.name))
        machine.crash_loop(self.rng.choice(ISOLATED_STARTS))
        return self._draw_downtime_ms(), machine.start

    def may_lose_data(self, while_changing: bool = False) -> bool:
        """Return whether a disk may lose data now. `while_changing` allows it in a ring change."""
        topology, machines = self._cluster.topology, self._cluster.machines
        if self._lost_with_hints or (topology.is_changing_ring and not while_changing):
            return False
        return all(machines[member.node].is_intact() for member in topology.ring.members)

    def may_lose_vote(self, node: NodeId) -> bool:
        """Return whether the others can decide epochs, now and after any ring change in progress.

        If not, the cluster waits for an operator's `member force`.
        """
        topology = self._cluster.topology
        electorates = [[[voter.node for voter in group] for group in topology.group_voters()]]
        if (target := topology.target) is not None:
            groups = [each.members for each in target.regions if each.members]
            groups = groups or [tuple(member.node for member in target.members)]
            electorates.append([[*one_per_node(group)] for group in groups])
        others = self._cluster.machines.keys() - {node}
        return all(is_majority(groups, others) for groups in electorates)

    def note_data_loss(self) -> None:
        """Call before destroying data."""
        self._lost_with_hints = self._cluster.has_hints()

    def _owns(self, machine: Machine, key: ItemKey) -> bool:
        """Exclude hints, dropped tables and records left over from an earlier ring."""
        if is_hint_key(key):
            return False
        if is_register_key(key):
            key = item_of_register(key)
        if self._cluster.is_dropped(key):
            return False
        n = self._cluster.table(table_of_key(key)).placement
        return machine.name in self._cluster.topology.ring.preference_list(partition_of_key(key), n)

    def _is_rollback_detectable(self, machine: Machine, image: Image) -> bool:
        """Whether every peer durably remembers that the node has started again since."""
        incarnation, epoch, _ = image.identity()
        start = start_number(epoch + 1, 0)
        for other in self._cluster.members():
            known = decode_known_boots(other.disk.durable.get(PEER_BOOTS)).get(machine.name)
            if other is machine or (known is not None and known.is_rolled_back(incarnation, start)):
                continue
            return False
        return True

    def _has_witnessed_mark(self, machine: Machine, image: Image) -> bool:
        """Whether every peer durably remembers a later mark of the image's boot."""
        if not (stored := image.durable.get(OWN_MARK)):
            return False
        ((boot, count),) = msgpack.unpackb(stored, strict_map_key=False).items()
        peers = [other for other in self._cluster.members() if other is not machine]
        saved = [other.disk.durable.get(PEER_MARKS) for other in peers]
        marks = [data and msgpack.unpackb(data).get(machine.name) for data in saved]
        return all(mark and mark[0] == boot and mark[1] > count for mark in marks)

    def _choose_machine(self) -> Machine:
        return self.rng.choice(self._machines)

    def _draw_downtime_ms(self) -> float:
        return self.rng.uniform(*DOWN_MS)

    def _draw_duration_ms(self) -> float:
        return self.rng.uniform(*EPISODE_MS)
