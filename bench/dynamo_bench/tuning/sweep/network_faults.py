"""What is wrong while a cell is measured, and how far apart the zones are.

    none        nothing
    node-down   one node is dead
    slow-node   all that goes to and from one node is late
    lossy       one in a thousand pieces between nodes is lost, and sent again
    zone-cut    one zone hears neither the others nor clients

It is so from before the warm-up on: how long a cluster takes to notice, `dynamo-bench chaos` tells.
Whoever is hurt is the last node, or its zone. Clients are beside the first.

What is late or lost is the nodes' own shaping, from their start. A death and a cut come when the
items are written.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias, get_args

from dynamo.config import Shaping
from dynamo.inputs.yaml_files import read_yaml
from dynamo_bench.chaos.faults import SLOW_DELAY_S
from dynamo_bench.chaos.network.conditions import CLIENTS
from dynamo_bench.chaos.network.shaped import Shaped
from dynamo_bench.chaos.schedule import ZONES, zone_of
from dynamo_bench.harness.result import Fault
from dynamo_bench.tuning.pbs.line import HELLO

FAULTS: tuple[Fault, ...] = get_args(Fault)
LOST_SHARE = 0.001
DELAY_MS_MAX = 1000

Matrix: TypeAlias = Sequence[Sequence[float]]
"""One-way delays in ms: from each zone (row) to each."""
DELAYS: Mapping[str, Matrix] = {
    "none": [[0] * ZONES] * ZONES,
    "wan": [[0, 35, 40], [35, 0, 70], [40, 70, 0]],
}
"""`wan`: the east and the west of a continent, and one beyond the ocean of the first."""


class BadDelays(ValueError):
    """A file that says no delays; the message says what it must be."""


def matrix_called(name: str) -> Matrix:
    """Delays by their name, or those of a file: YAML, as many rows of as many numbers as there are
    zones. Raises BadDelays."""
    if name in DELAYS:
        return DELAYS[name]
    wanted = f"{name} must be one of {', '.join(DELAYS)}, or a file with {ZONES} rows of {ZONES} ms"
    try:
        rows = read_yaml(Path(name))
        found = [[float(each) for each in row] for row in rows]
    except (OSError, TypeError, ValueError, OverflowError) as error:
        raise BadDelays(f"{wanted}: {error}") from None
    if [len(row) for row in found] != [ZONES] * ZONES:
        raise BadDelays(wanted)
    if not all(0 <= each <= DELAY_MS_MAX for row in found for each in row):
        raise BadDelays(f"{wanted}, each from 0 to {DELAY_MS_MAX}")
    return found


def hurt_by(fault: Fault, names: Sequence[str]) -> list[str]:
    """The nodes that clients cannot reach."""
    if fault == "node-down":
        return [names[-1]]
    if fault == "zone-cut":
        return [name for name in names if zone_of(name) == zone_of(names[-1])]
    return []


def shapings(names: Sequence[str], fault: Fault, matrix: Matrix) -> dict[str, Shaping]:
    """How each node delays what it sends. The observer of staleness is beside every one."""
    zones = {name: int(zone_of(name)[1:]) - 1 for name in names} | {CLIENTS: 0}

    def delay_ms(sender: str, receiver: str) -> float:
        is_slow = fault == "slow-node" and names[-1] in (sender, receiver)
        return matrix[zones[sender]][zones[receiver]] + (1000 * SLOW_DELAY_S if is_slow else 0)

    return {
        name: Shaping(
            {other: delay_ms(name, other) for other in names if other != name} | {HELLO.name: 0},
            clients_ms=delay_ms(CLIENTS, name) + delay_ms(name, CLIENTS),
            lost_share=LOST_SHARE if fault == "lossy" else 0,
        )
        for name in names
    }


async def strike(shaped: Shaped, fault: Fault) -> None:
    """Kill or cut off whom the fault hurts."""
    weather, names = shaped.weather, shaped.nodes.names
    victims = hurt_by(fault, names)
    if fault == "node-down":
        await shaped.nodes.by_name[victims[0]].kill()
    elif fault == "zone-cut":
        assert weather is not None, "the cluster was made so that it can be cut"
        others = [name for name in (*names, CLIENTS) if name not in victims]
        for way in (way for name in victims for way in weather.between(name, others)):
            way.held = True
        weather.changed()
