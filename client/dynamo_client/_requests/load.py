"""Load reports and log settings, which go to each member separately."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from math import isfinite
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.model.load import LOG_LEVELS, WINDOW_S_MAX, WINDOW_S_MIN, MemberLoad
from dynamo.model.workers import node_of
from dynamo.operations.load import members
from dynamo.operations.load.summary import LoadReport, summarize_load
from dynamo.security.transactional import QUALIFIER, name_items
from dynamo.transactions.storage.layout import find_store_name
from dynamo.util.builtin_types import is_integer, is_number
from dynamo_client._cluster.router import Router

SLOW_MS_MAX = 3_600_000


async def fetch_load(
    router: Router, ask: Callable[..., Any], table: str | None, seconds: int, wait_s: float | None
) -> LoadReport:
    if not is_integer(seconds) or not WINDOW_S_MIN <= seconds <= WINDOW_S_MAX:
        raise InvalidRequest(f"seconds must be {WINDOW_S_MIN} to {WINDOW_S_MAX}, not {seconds!r}")
    if wait_s is not None and not (is_number(wait_s) and isfinite(wait_s) and wait_s >= 0):
        raise InvalidRequest(f"wait_s must be a number of seconds or None, not {wait_s!r}")
    if table is not None and not isinstance(table, str):
        raise InvalidRequest(f"a table name must be str, not {type(table).__name__}")
    await router.refresh()
    view, stored = router.view, ""
    if table is not None:
        stored = find_store_name(table, view.by_name)
        if table.startswith(QUALIFIER) and name_items(table[len(QUALIFIER) :]) in view.by_name:
            stored = name_items(table[len(QUALIFIER) :])
        view.table(stored)
    region, names = next(iter(router.regions.rank(view)), ""), view.rings.members
    reports = await asyncio.gather(
        *(members.fetch_load(partial(ask, at), seconds, stored, region, wait_s) for at in names)
    )
    report = _summarize(router, names, reports)
    if table is not None:
        if not report.tables:
            denial = f"the load of {table} needs read access; an administrator can grant it"
            raise Failure(Code.PERMISSION_DENIED, denial).error()
        report.tables[table] = report.tables.popitem()[1]
    return report


async def configure_log(
    router: Router,
    ask: Callable[..., Any],
    level: str | None,
    slow_ms: int | None,
    node: str | None,
) -> LoadReport:
    if level is None and slow_ms is None:
        raise InvalidRequest("nothing to change; pass level, slow_ms or both")
    if level is not None and level not in LOG_LEVELS:
        raise InvalidRequest(f"the log level must be debug, info or warning, not {level!r}")
    if slow_ms is not None and (not is_integer(slow_ms) or not 0 < slow_ms <= SLOW_MS_MAX):
        raise InvalidRequest(f"slow_ms must be 1 to {SLOW_MS_MAX}, not {slow_ms!r}")
    await router.refresh()
    names = [at for at in router.view.rings.members if node in (None, at, node_of(at))]
    if not names:
        raise InvalidRequest(f"{node!r} is not a member; `dynamo status` lists them")
    reports = await asyncio.gather(
        *(members.configure_log(partial(ask, at), level or "", slow_ms or 0) for at in names)
    )
    return _summarize(router, names, reports)


def _summarize(
    router: Router, names: Sequence[str], reports: Sequence[MemberLoad | str]
) -> LoadReport:
    view = router.view
    report = summarize_load(
        dict(zip(names, reports, strict=True)), view.by_name, view.ring.partitions
    )
    if not report.members:
        reasons = "; ".join(f"{name}: {reason}" for name, reason in report.missing.items())
        raise Failure(Code.NOT_SERVING, f"no member answered ({reasons})").error()
    return report
