"""Checks that `dynamo doctor` agrees with the clients, and follows its remedies."""

import asyncio
import re
import shlex
import time
from collections.abc import Collection
from typing import Any

from dynamo_bench.chaos.lifecycle.deployment import Deployment
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.chaos.operator import Operator

POLL_S = 3.0
MISSES, MISSED_S = 3, 15.0
"""A request may keep failing for this many diagnoses and this long without being reported."""

Findings = list[dict[str, Any]]


async def fetch_errors(operator: Operator) -> Findings | None:
    """Return the critical findings, or None if `doctor` itself fails, as when no node runs."""
    report = await operator.run("doctor", statuses=range(6))
    if "error" in report:
        return None
    return [each for each in report["findings"] if each["severity"] == "critical"]


async def compare_with_clients(operator: Operator, tables: Collection[TableLoad]) -> None:
    """Repeat failed requests until cancelled. Raises Violation if `doctor` keeps missing one."""
    misses_s: dict[str, list[float]] = {}
    while True:
        await asyncio.sleep(POLL_S)
        async with asyncio.TaskGroup() as group:
            retries = {table.name: group.create_task(table.retry_failed()) for table in tables}
        failing = {name: retry.result() for name, retry in retries.items() if retry.result()}
        for name, times_s in misses_s.items():
            if name in failing and len(times_s) >= MISSES and times_s[-1] - times_s[0] >= MISSED_S:
                raise Violation(f"doctor reports no error, but this keeps failing: {failing[name]}")
        errors = await fetch_errors(operator) if failing else None
        missed = () if errors is None else failing.keys() - _list_tables(errors)
        misses_s = {name: [*misses_s.get(name, ()), time.monotonic()] for name in missed}


async def require_errors(cluster: Deployment, tables: Collection[str]) -> list[str]:
    """Wait until `doctor` reports an error for each table, and return the remedies."""
    errors: Findings = []

    async def find_missed() -> Problem:
        errors[:] = await fetch_errors(cluster.operator) or []
        missed = sorted({*tables} - _list_tables(errors))
        return f"doctor reports no error for {missed}, only {errors}" if missed else None

    await eventually(find_missed, cluster.patience_s)
    return [each["remedy"] for each in errors if {*tables}.intersection(each["tables"])]


async def follow_remedies(cluster: Deployment, remedies: Collection[str]) -> None:
    """Do what each sentence says, except those with a condition. Raises Violation."""
    sentences = [each for remedy in remedies for each in re.split(r"(?<=\.) ", remedy)]
    for sentence in dict.fromkeys(sentences):
        if found := re.fullmatch(r"Start ([\w, ]+)\.", sentence):
            await cluster.start_nodes(*found[1].split(", "))
        elif found := re.match(r"Give ([\w, ]+) more disk space", sentence):
            for name in (names := found[1].split(", ")):
                del cluster.limits[name]
            await cluster.restart(*names)
        elif found := re.match(r"Run `dynamo ([^`]+)`", sentence):
            await cluster.operator.run(*shlex.split(found[1]))
        elif not sentence.startswith(("If ", "Wait ")):
            raise Violation(f"doctor's remedy cannot be followed: {sentence}")


def _list_tables(errors: Findings) -> set[str]:
    return {table for each in errors for table in each["tables"]}
