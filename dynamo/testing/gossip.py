"""Measure gossip convergence and traffic: `python -m dynamo.testing.gossip`.

In each round, every member does one push-pull exchange. The cases are one incarnation change, and
the simultaneous failure of a fifth of the members, which can exceed one message.
"""

from random import Random
from typing import Annotated, Any, NamedTuple

import typer
from msgpack import packb

from dynamo.membership.swim.gossip import Gossip
from dynamo.membership.swim.member_state import ALIVE, DEAD, MemberState, MemberStates
from dynamo.model.types import NodeId
from dynamo.util.rng import SeededRng

ROUNDS_MAX = 500


class ConvergenceResult(NamedTuple):
    members: int
    changes: int
    rounds: int
    bytes_per_member_round: float
    """Mean wire bytes sent, until convergence."""
    message_bytes_max: int


class GossipCluster:
    """Members that only gossip."""

    def __init__(self, members: int, seed: int) -> None:
        self.names = [NodeId(f"n{number + 1}") for number in range(members)]
        self.claims = {name: MemberStates(self.names) for name in self.names}
        self.gossips = {
            name: Gossip(self.claims[name], 1, SeededRng(seed << 32 | number), 1.0)
            for number, name in enumerate(self.names)
        }
        self._others = {
            name: [other for other in self.names if other != name] for name in self.names
        }
        self._order = list(self.names)
        self._rng = Random(seed)
        self.round = 0
        self.bytes = self.message_bytes_max = 0

    def pass_round(self) -> None:
        """Run one exchange per member, in random order."""
        self.round += 1
        self._rng.shuffle(self._order)
        for name in self._order:
            gossip = self.gossips[name]
            for push in gossip.advance(float(self.round), self._others[name]):
                peer = NodeId(str(push.to))
                result = self.gossips[peer].handle(
                    name, self._count_bytes(push.message), self.round
                )
                for pull in result.effects:
                    gossip.handle(peer, self._count_bytes(pull.message), self.round)

    def agree(self) -> bool:
        """Return whether all members hold the same member states."""
        return len({claims.digest for claims in self.claims.values()}) == 1

    def _count_bytes(self, message: Any) -> Any:
        size = len(packb(message))
        self.bytes += size
        self.message_bytes_max = max(self.message_bytes_max, size)
        return message


def measure_convergence(members: int, changes: int, seed: int) -> ConvergenceResult:
    """Change `changes` member states on one node and gossip until convergence."""
    cluster = GossipCluster(members, seed)
    origin = cluster.claims[cluster.names[0]]
    for name in cluster.names[:changes]:
        origin.merge(name, MemberState(1 << 24, ALIVE if changes == 1 else DEAD))
    while not cluster.agree() and cluster.round < ROUNDS_MAX:
        cluster.pass_round()
    sent = cluster.bytes / members / max(cluster.round, 1)
    return ConvergenceResult(members, changes, cluster.round, sent, cluster.message_bytes_max)


def measure_idle_bytes(members: int, seed: int) -> float:
    """Return the bytes sent per member and round when nothing changes."""
    cluster = GossipCluster(members, seed)
    for _ in range(5):
        cluster.pass_round()
    return cluster.bytes / members / 5


def report(seeds: Annotated[int, typer.Option(help="Runs per table row.")] = 5) -> None:
    """Print rounds and bytes for 10, 100 and 1,000 members."""
    typer.echo("members  changes  rounds (worst)  bytes/member/round  longest message  quiet bytes")
    for members in (10, 100, 1000):
        for changes in (1, members // 5):
            runs = [measure_convergence(members, changes, seed) for seed in range(seeds)]
            rounds = sorted(run.rounds for run in runs)
            sent = sum(run.bytes_per_member_round for run in runs) / len(runs)
            longest = max(run.message_bytes_max for run in runs)
            typer.echo(
                f"{members:7}  {changes:7}  {rounds[len(rounds) // 2]:6} ({rounds[-1]:5})"
                f"  {sent:18.0f}  {longest:15}  {measure_idle_bytes(members, 0):11.0f}"
            )


if __name__ == "__main__":
    typer.run(report)
