"""Taking, damaging and pruning backups."""

from pathlib import Path
from random import Random
from typing import Any

from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import SAFE_N, can_lose_a_node, set_n_where
from dynamo_bench.chaos.lifecycle.scenario import Backup, Scenario
from dynamo_bench.chaos.lifecycle.waiting import Violation


async def back_up(scenario: Scenario, rng: Random) -> str:
    options = ("--full-every", str(rng.randint(1, 3)), "--keep", str(rng.randint(1, 3)))
    await take_backup(scenario, *options)
    return " ".join(options)


async def back_up_degraded(scenario: Scenario, rng: Random) -> str:
    cluster, name = scenario.cluster, rng.choice(scenario.cluster.members)
    await set_n_where(scenario, lambda n: n < SAFE_N, SAFE_N)
    await cluster.nodes[name].kill()
    await take_backup(scenario)
    await cluster.start_nodes(name)
    await cluster.wait_for_nodes()
    return f"{name} was down"


async def prune_after_damage(scenario: Scenario, rng: Random) -> str:
    """The newest full backup is damaged. The next one must not build on it."""
    cluster = scenario.cluster
    await take_backup(scenario, "--full-every", "1")
    damaged = scenario.backups.pop().id
    flip_bit(next(cluster.backups.rglob(f"{damaged}/records.*")))
    await cluster.run_with_backups("backup", "verify", options=("--backup", damaged), statuses=(1,))
    await take_backup(scenario, "--keep", "1")
    for backup in scenario.backups:
        await cluster.run_with_backups("backup", "verify", options=("--backup", backup.id))
    return "one bit of a full backup"


async def take_backup(scenario: Scenario, *options: str) -> dict[str, Any]:
    """Back up under load, and record what the backup may hold. Return the command's report."""
    saved = {name: table.model.begin_backup() for name, table in scenario.tables.items()}
    report = await scenario.cluster.run_with_backups("backup", "create", options=options)
    for table in scenario.tables.values():
        table.model.end_backup()
    if report["id"] in report["pruned"]:
        raise Violation(f"the backup {report['id']} was pruned as soon as it was taken")
    scenario.backups = [each for each in scenario.backups if each.id not in report["pruned"]]
    scenario.backups.append(Backup(report["id"], saved, tuple(scenario.revoked_keys)))
    return report


def flip_bit(file: Path) -> None:
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)


EVENTS = (
    Event("backup", back_up, lambda scenario: True),
    Event("backup-degraded", back_up_degraded, can_lose_a_node),
    Event("prune-after-damage", prune_after_damage),
)
