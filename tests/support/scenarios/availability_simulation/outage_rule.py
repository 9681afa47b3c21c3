"""Which calls must succeed in a lasting outage, given R, W, PR and the reachable nodes.

It restates the manual, and uses none of the store's code.
"""

from typing import NamedTuple

from dynamo.config import TableConfig


class Reach(NamedTuple):
    """The running nodes on the caller's side of the network, and an item's owners among them."""

    table: TableConfig
    nodes: int
    owners: int
    is_new_and_alone: bool = False
    """Whether the only node is a restarted owner that has met no peer, and so serves no reads."""

    @property
    def pr(self) -> int:
        return self.table.r if self.table.pr is None else min(self.table.pr, self.table.r)

    def can_read(self, pr_min: int = 0) -> bool:
        if self.is_new_and_alone:
            return False
        return self.nodes >= self.table.r and self.owners >= max(self.pr, pr_min)

    def can_put(self) -> bool:
        return self.nodes >= self.table.w

    def can_update(self) -> bool:
        if self.table.conflict_rule == "lww":
            return self.can_read() and self.owners >= max(self.table.r, self.table.w)
        return self.can_put() and self.can_read()

    def can_delete(self) -> bool:
        return self.can_put() and self.can_read(self.table.conflict_rule != "lww")

    def can_touch(self) -> bool:
        table = self.table
        if self.pr < table.r:
            return self.can_put() and self.can_read()
        return self.owners >= max(table.n - table.w + 1, table.r, table.w)


def judge_read(reach: Reach, *, is_found: bool, is_partial: bool) -> str:
    """Return what is wrong with a result, for an item that all owners have and no node hints."""
    if not reach.can_read():
        return "succeeded with too few nodes or owners"
    if reach.owners and not is_found:
        return "reported a reachable owner's value as missing"
    if is_partial != (reach.owners < reach.table.r):
        return f"has partial={is_partial}"
    return ""
