"""The faults and inter-zone delays of a sweep.

    node-down   the last node is killed
    slow-node   all traffic of the last node is delayed
    lossy       0.1 % of transmissions between nodes are lost and resent
    zone-cut    the last node's zone is isolated from peers and clients

Clients are in the first zone. Delay and loss use the nodes' own shaping from startup; kills and
partitions follow the fill. All precede the warm-up, so detection time is not measured.

A slow node's traffic is delayed by 80 ms each way, and a lost transmission is resent after 200 ms.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeAlias, get_args

from dynamo.config import Shaping
from dynamo.toolkit.inputs.yaml_files import read_yaml
from dynamo_bench.harness.names import ZONES, zone_of
from dynamo_bench.harness.network.conditions import CLIENTS, SLOW_DELAY_S
from dynamo_bench.harness.network.shaped import ShapedCluster
from dynamo_bench.harness.result import Fault
from dynamo_bench.tuning.pbs.connection import HELLO

FAULTS: tuple[Fault, ...] = get_args(Fault)
LOST_SHARE = 0.001
DELAY_MS_MAX = 1000

Matrix: TypeAlias = Sequence[Sequence[float]]
"""One-way delays in ms, indexed [from zone][to zone]."""
DELAYS: Mapping[str, Matrix] = {
    "none": [[0] * ZONES] * ZONES,
    "wan": [[0, 35, 40], [35, 0, 70], [40, 70, 0]],
}
"""`wan` models both coasts of a continent and one overseas zone."""


class BadDelays(ValueError):
    """A delay matrix is unreadable or invalid."""


def load_matrix(name: str) -> Matrix:
    """Return a built-in matrix, or read one from a YAML file. Raises BadDelays."""
    if name in DELAYS:
        return DELAYS[name]
    usage = f"{name} must be one of {', '.join(DELAYS)}, or a file with {ZONES} rows of {ZONES} ms"
    try:
        rows = read_yaml(Path(name))
        matrix = [[float(each) for each in row] for row in rows]
    except (OSError, TypeError, ValueError, OverflowError) as error:
        raise BadDelays(f"{usage}: {error}") from None
    if [len(row) for row in matrix] != [ZONES] * ZONES:
        raise BadDelays(usage)
    if not all(0 <= each <= DELAY_MS_MAX for row in matrix for each in row):
        raise BadDelays(f"{usage}, each from 0 to {DELAY_MS_MAX}")
    return matrix


def unreachable_nodes(fault: Fault, names: Sequence[str]) -> list[str]:
    if fault == "node-down":
        return [names[-1]]
    if fault == "zone-cut":
        return [name for name in names if zone_of(name) == zone_of(names[-1])]
    return []


def build_shapings(names: Sequence[str], fault: Fault, matrix: Matrix) -> dict[str, Shaping]:
    """Return each node's shaping. The staleness observer is never delayed."""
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


async def inject_fault(shaped: ShapedCluster, fault: Fault) -> None:
    conditions, names = shaped.conditions, shaped.nodes.names
    victims = unreachable_nodes(fault, names)
    if fault == "node-down":
        await shaped.nodes.by_name[victims[0]].kill()
    elif fault == "zone-cut":
        assert conditions is not None, "zone-cut needs use_proxy=True"
        others = [name for name in (*names, CLIENTS) if name not in victims]
        for link in (link for name in victims for link in conditions.between(name, others)):
            link.held = True
        conditions.changed()
