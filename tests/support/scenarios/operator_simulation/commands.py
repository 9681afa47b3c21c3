"""An operator who runs each command's dry run first, and notes what it announces."""

import re
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from dynamo.errors import DynamoError
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import (
    CancelChange,
    LeaveNode,
    NewNode,
    ReplaceNode,
    SetHosts,
    SetWeight,
)
from dynamo.model.workers import index_of
from dynamo.testing.cluster.cluster import Cluster
from dynamo.toolkit.health.diagnosis import diagnose
from dynamo_client import Database, connect
from dynamo_client.cli.cluster_report import fetch_cluster
from dynamo_client.cli.member_change import commit, force
from dynamo_client.cli.member_plan import show_plan
from dynamo_client.cli.plan_streams import OUTAGE_NOTE
from scenarios.operator_simulation.properties import NOT_REPAIRED, WRONG_REMEDY, Properties, require

TIMEOUT_MS = 1000
TAKEOVER = "can take over"
"""Marks the note that lists the commands for the fewest hosts."""


class Operator:
    def __init__(self, cluster: Cluster, properties: Properties, counts: Counter[str]) -> None:
        self._cluster, self._properties, self._counts = cluster, properties, counts
        self.successors: set[str] = set()
        """The nodes that `doctor` has had the operator start, keep or refill."""
        self.has_spares = True
        self._hosts = {*cluster.machines}
        """The machines that the operator may use."""
        self._rng = cluster.world.rng("remedies")

    def give_up_spares(self) -> None:
        """From now on, use only the machines that are members now."""
        self.has_spares = False
        self._hosts = {*self._cluster.topology.members}

    def list_spares(self) -> list[str]:
        return [
            name
            for name, machine in self._cluster.machines.items()
            if name in self._hosts
            and not (machine.is_dead or index_of(name) or name in self._cluster.topology.members)
        ]

    def describe_node(self, name: str, weight: float = 1.0, host: str = "") -> NewNode:
        node = self._cluster.config.node(name)
        return NewNode(name, host or name, "", weight, node.address, node.port)

    async def commit(self, command) -> None:
        """If the refusal names a command, sometimes run that too."""
        state = self._describe_state()
        remedy = re.search("`dynamo member cancel`", await self._submit(command))
        if remedy and self._rng.random() < 0.5:
            self._counts["operator: remedy of a refusal"] += 1
            refusal = await self._submit(CancelChange())
            is_accepted = not refusal or state != self._describe_state()
            require(is_accepted, WRONG_REMEDY, f"{remedy[0]} after {command}: {refusal}")

    def _describe_state(self) -> list[tuple[str, int]]:
        processes = {name: self._cluster.accepting(name) for name in self._cluster.machines}
        return [(name, each.core.epoch) for name, each in processes.items() if each]

    async def _submit(self, command) -> str:
        """Return the text of a node's refusal, if any."""
        with suppress(DynamoError):
            async with self._connect() as db:
                if not isinstance(command, CancelChange):
                    plan = await show_plan(db, command)
                    self._properties.may_end |= self._find_tables(plan.notes, "change streams")
                    self._properties.may_end_undrained |= OUTAGE_NOTE in plan.notes
                    self._properties.may_lose |= self._find_tables(plan.notes, "every copy")
                result = await commit(db, *encode_command(command), None, False, accepts_loss=True)
                self._note(command.action, result.json["verdict"], result.json["text"])
                return result.json["text"] if result.json["verdict"] == "refused" else ""
        return ""

    async def force(self, names: Sequence[str]) -> None:
        with suppress(DynamoError):
            async with self._connect() as db:
                if "effects" not in (dry_run := await force(db, names, yes=False)).json:
                    return
                properties, lines = self._properties, dry_run.lines
                properties.may_lose |= self._find_tables(lines, "lose")
                properties.may_rewind |= self._find_tables(lines, "change streams end")
                properties.may_end |= self._find_tables(lines, "change streams")
                properties.may_end_undrained |= OUTAGE_NOTE in lines
                result = await force(db, names, yes=True)
                outcome = next(
                    (line for line in lines if line.startswith("the change ")), "no change"
                )
                self._note(f"force, {outcome.partition(':')[0]}", result.json.get("verdict"), lines)

    async def list_problems(self) -> list[str]:
        """Return what `doctor` warns of, with its remedies."""
        try:
            async with self._connect() as db:
                findings = diagnose(await fetch_cluster(db)).findings
        except DynamoError as error:
            return [repr(error)]
        # Simulated nodes do not report their hosts' vitals.
        found = [at for check, at in findings if at.severity != "note" and check != "versions"]
        notes = [at for _, at in findings if at.severity == "note"]
        if not self.has_spares:
            found = [at for at in notes if TAKEOVER in at.problem] + found
        for _, finding in findings:  # Every ring here is the result of the operator's commits.
            is_undoing = re.search(r"commit (hosts \w+=|weight)", finding.remedy)
            require(not is_undoing or TAKEOVER in finding.problem, NOT_REPAIRED, str(finding))
        return [f"{at.problem}: {at.remedy}" for at in found if "table alter" not in at.remedy]

    async def follow(self, problems: list[str]) -> None:
        """Run the commands of the first problem that has any."""
        self._cluster.world.note(f"doctor: {problems}")
        for words in next(filter(None, map(self._list_commands, problems)), []):
            self._counts[f"prescribed commands: {words.split()[0]}"] += 1
            match words.split():
                case ["force", *names]:
                    await self.force(names)
                case ["cancel"]:
                    await self.commit(CancelChange())
                case ["leave", name, *_]:
                    await self.commit(LeaveNode(name))
                case ["replace", name, "NEW", *_]:
                    await self._replace(name)
                case ["replace", name, leaver, *_]:
                    self.successors.add(leaver)
                    self._counts["prescribed commands: keep a leaving node"] += 1
                    await self.commit(ReplaceNode(name, self.describe_node(leaver)))
                case ["weight", name, weight]:
                    self.successors.add(name)
                    await self.commit(SetWeight(name, float(weight)))
                case ["hosts"]:
                    await self.commit(SetHosts(()))
                case _:
                    raise AssertionError(f"unknown prescription {words}")

    def _list_commands(self, problem: str) -> list[str]:
        """Without spares, only a node that has left can be added, and only if `doctor` says so."""
        commands = re.findall(r"`dynamo member (?:commit )?(.+?)`", problem)
        added = sum("NEW" in words for words in commands)
        former = self.list_spares() if "former node" in problem else []
        if self.has_spares or added <= len(former):
            return commands
        return [words for words in commands if "NEW" not in words]

    async def _replace(self, dead: str) -> None:
        """Without a spare, the new host takes the dead node's name."""
        successor, *_ = *self.list_spares(), dead
        self.successors.add(successor)
        if successor != dead:
            await self.commit(ReplaceNode(dead, self.describe_node(successor)))
            return
        for worker in self._cluster.config.node(dead).list_workers():
            self._cluster.machines[worker.name].is_dead = False
            self._cluster.machines[worker.name].start()

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[Database]:
        cluster = self._cluster
        running = [name for name in cluster.topology.members if cluster.accepting(name)]
        newest = sorted(running, key=lambda name: -cluster.accepting(name).core.epoch)
        seeds = [cluster.config.node(name).seed for name in newest or cluster.topology.members]
        async with connect(seeds[0], timeout_ms=TIMEOUT_MS) as db:
            yield db

    def _find_tables(self, lines: Sequence[str], effect: str) -> set[str]:
        words = {word for line in lines if effect in line for word in re.findall(r"\w+", line)}
        return words & {table.name for table in self._cluster.config.tables}

    def _note(self, command: str, verdict: str, text: object) -> None:
        self._cluster.world.note(f"operator: {command} {verdict}: {text}")
        self._counts[f"operator: {command}"] += verdict == "won"
