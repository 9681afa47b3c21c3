"""The majority that decides an epoch (design/regions.md#one-cluster)."""

from collections.abc import Collection, Sequence


def is_majority(groups: Sequence[Collection[object]], voters: Collection[object]) -> bool:
    """Return whether `voters` may decide. `groups` has each region's voters, oldest first."""
    won = [2 * sum(voter in voters for voter in group) > len(group) for group in groups]
    return 2 * sum(won) + won[0] > len(groups)
