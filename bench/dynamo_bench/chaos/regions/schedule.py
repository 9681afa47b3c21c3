"""Draws a drill from a seed: where the tables live, and which region suffers what."""

from random import Random
from typing import Literal, NamedTuple

from dynamo_bench.chaos.regions.cluster import REGIONS

Kind = Literal["partition", "one-way", "freeze", "destroy"]
KINDS: tuple[Kind, ...] = ("partition", "one-way", "freeze", "destroy")
DURATION_S = (4.0, 7.0)
QUIET_S = (2.0, 5.0)
"""Short enough that a fault can meet the catch-up after the previous one."""
ISOLATED_S = 2.0
"""How long a region may be cut off before it is destroyed, so that it has writes to lose."""


class RegionFault(NamedTuple):
    kind: Kind
    region: str
    quiet_s: float
    """The time without faults before it."""
    duration_s: float
    """A minimum: it lasts until service has resumed, or should have."""
    variant: bool = False
    """`one-way` drops outbound instead of inbound packets; `destroy` begins with a partition."""

    def __str__(self) -> str:
        details = {
            ("one-way", False): ", inbound",
            ("one-way", True): ", outbound",
            ("destroy", True): f" after a partition of {ISOLATED_S:g} s",
        }
        return f"{self.kind} {self.region}{details.get((self.kind, self.variant), '')}"


class DrillSchedule(NamedTuple):
    seed: int
    order: tuple[str, ...]
    """The regions of the global tables, home first."""
    residence: str
    """The only region of the canary's table. It is never destroyed."""
    faults: tuple[RegionFault, ...]

    def __str__(self) -> str:
        faults = "; ".join(map(str, self.faults))
        return f"seed {self.seed}: global tables in {', '.join(self.order)} (2+2+1); {faults}"


def draw_drill(seed: int, kinds: tuple[Kind, ...] = KINDS) -> DrillSchedule:
    """Each kind occurs once, and `destroy` last. Half of the faults hit the home region."""
    rng = Random(seed)
    order = tuple(rng.sample(REGIONS, len(REGIONS)))
    shuffled = sorted(rng.sample(KINDS, len(KINDS)), key=lambda kind: kind == "destroy")
    faults = [
        RegionFault(
            kind,
            rng.choice((order[0], *order)),
            rng.uniform(*QUIET_S),
            rng.uniform(*DURATION_S),
            rng.random() < 0.5,
        )
        for kind in shuffled
    ]
    residence = rng.choice([region for region in REGIONS if region != faults[-1].region])
    return DrillSchedule(seed, order, residence, tuple(f for f in faults if f.kind in kinds))
