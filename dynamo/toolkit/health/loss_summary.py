"""Losses in few words, for `dynamo doctor` and the console."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from dynamo.toolkit.health.losses import INDEXES, Domain, Impact, Loss, TableImpact

NAMES_SHOWN = 6

Effect = Literal[
    "data lost",
    "writes at risk",
    "one copy left",
    "unavailable",
    "read-only",
    "unreadable",
    "items read as missing",
    "partial reads",
]


class TableEffect(NamedTuple):
    """The worst that happens to some tables, in `fewest` to `most` partitions."""

    effect: Effect
    tables: tuple[str, ...]
    through: tuple[str, ...]
    fewest: int
    most: int

    def describe_extent(self, partitions: int) -> str:
        """Return text such as `in 5 of 16 partitions, through tx-catalog`."""
        count = self.most if self.fewest == self.most else f"{self.fewest} to {self.most}"
        extent = "all" if self.fewest == partitions else f"{count} of {partitions}"
        causes = ["their indexes" if name == INDEXES else name for name in self.through]
        return f"in {extent} partitions" + (f", through {', '.join(causes)}" if causes else "")


class Scenario(NamedTuple):
    """Domains of one kind, the loss of any one of which has these effects."""

    domains: tuple[Domain, ...]
    effects: tuple[TableEffect, ...]
    blocks_changes: bool

    def describe_domains(self, limit: int = NAMES_SHOWN) -> str:
        """Return text such as `host a (n1, n2) or b (n3, n4)`."""
        names = [
            each.name
            if each.nodes == (each.name,)
            else f"{each.name} ({format_names(each.nodes, limit)})"
            for each in self.domains
        ]
        return f"{self.domains[0].kind} {format_names(names, limit, 'or')}"


def format_names(names: Sequence[str], limit: int = NAMES_SHOWN, last: str = "") -> str:
    """Join at most `limit` names and count the rest. `last` goes before the final one."""
    if len(names) > limit:
        return f"{', '.join(names[:limit])} {last or 'and'} {len(names) - limit:,} more"
    if last and len(names) > 1:
        return f"{', '.join(names[:-1])} {last} {names[-1]}"
    return ", ".join(names)


def name_tables(names: Sequence[str]) -> str:
    """Return text such as `tables a, b`."""
    return f"{'table' if len(names) == 1 else 'tables'} {format_names(names)}"


def summarize_losses(losses: Sequence[Loss]) -> list[Scenario]:
    """Merge the domains with equal effects. A host that is just one node is left out."""
    merged: dict[object, Scenario] = {}
    for domain, impacts, blocks_changes in losses:
        if domain.kind == "host" and domain.nodes == (domain.name,):
            continue
        effects = _list_effects(impacts)
        key = domain.kind, blocks_changes, tuple(each[:3] for each in effects)
        before = merged.get(key, Scenario((), effects, blocks_changes))
        widened = tuple(map(_widen, before.effects, effects, strict=False))
        merged[key] = Scenario((*before.domains, domain), widened, blocks_changes)
    return list(merged.values())


def format_losses(losses: Sequence[Loss], partitions: int, limit: int = NAMES_SHOWN) -> list[str]:
    """Return a heading for each scenario, and a line for each of its effects."""
    lines = []
    for scenario in summarize_losses(losses):
        effects = [
            f"  {each.effect} {each.describe_extent(partitions)}: "
            + format_names(each.tables, limit)
            for each in scenario.effects
        ]
        if scenario.blocks_changes:
            effects.append("  table and member changes blocked")
        heading = f"Loss of {scenario.describe_domains(limit)}:"
        lines += [heading, *effects] if effects else [f"{heading} no effect"]
    return lines


def describe_loss(loss: Loss) -> dict[str, Any]:
    """Return a loss as JSON fields."""
    impacts = [
        {"tables": [*tables], **impact._asdict(), "through": [*through]}
        for tables, impact, through in loss.impacts
    ]
    kind, name, nodes = loss.domain
    domain = {"kind": kind, "name": name, "nodes": [*nodes]}
    return {**domain, "impacts": impacts, "blocks_changes": loss.blocks_changes}


def _list_effects(impacts: Sequence[TableImpact]) -> tuple[TableEffect, ...]:
    found: dict[tuple[Effect, tuple[str, ...]], TableEffect] = {}
    for tables, impact, through in impacts:
        for effect, count in _classify(impact):
            new = TableEffect(effect, tables, through, count, count)
            if (old := found.get((effect, through))) is not None:
                new = _widen(old, new)._replace(tables=tuple(sorted((*old.tables, *tables))))
            found[effect, through] = new
    return tuple(found.values())


def _classify(impact: Impact) -> list[tuple[Effect, int]]:
    """Return the effects, without those that a worse one implies."""
    unreadable, unwritable, at_risk, destroyed, one_copy, partial, ownerless = impact
    effects: list[tuple[Effect, int]] = [("data lost", destroyed)] if destroyed else []
    if at_risk > destroyed:
        effects.append(("writes at risk", at_risk))
    if one_copy:
        effects.append(("one copy left", one_copy))
    if min(unreadable, unwritable) > destroyed:
        effects.append(("unavailable", min(unreadable, unwritable)))
    if unwritable > unreadable:
        effects.append(("read-only", unwritable))
    if unreadable > max(unwritable, destroyed):
        effects.append(("unreadable", unreadable))
    if ownerless > destroyed:
        effects.append(("items read as missing", ownerless))
    if partial > ownerless:
        effects.append(("partial reads", partial))
    return effects


def _widen(one: TableEffect, other: TableEffect) -> TableEffect:
    return one._replace(fewest=min(one.fewest, other.fewest), most=max(one.most, other.most))
