"""The core's only source of randomness, seeded so that simulations are reproducible.

The runtime uses a different seed for each node and start.
"""

from collections.abc import Sequence

_MASK = (1 << 64) - 1


class SeededRng:
    """The generator SplitMix64 (Steele, Lea and Flood, 2014)."""

    __slots__ = ("_state",)

    def __init__(self, seed: int) -> None:
        self._state = seed & _MASK

    def below(self, bound: int) -> int:
        """Return a nearly uniform integer in [0, bound)."""
        assert bound > 0, "the bound must be positive"
        self._state = (self._state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self._state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return ((mixed ^ (mixed >> 31)) * bound) >> 64

    def one_of[T](self, choices: Sequence[T]) -> T:
        return choices[self.below(len(choices))]

    def sample[T](self, choices: Sequence[T], count: int) -> list[T]:
        """Return `count` distinct elements, or all if there are fewer."""
        left = list(choices)
        return [left.pop(self.below(len(left))) for _ in range(min(count, len(left)))]
