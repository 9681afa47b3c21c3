"""`dynamo-bench chaos --gray`."""

from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import typer

from dynamo_bench.chaos.gray import report
from dynamo_bench.chaos.gray.catalog import DEFAULT_FAULTS, find_missing_support, parse_faults
from dynamo_bench.chaos.gray.etcd.cluster import find_missing_etcd
from dynamo_bench.chaos.gray.results import ADAPT_S, FaultResult
from dynamo_bench.chaos.gray.run import GrayPlan, GrayRun
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import machine_facts

SECONDS, RATE = 12.0, 200.0
SECONDS_MIN = ADAPT_S + 2
RATE_MIN = 30.0
"""With less, a period may have no request of some interface."""


def build_plan(
    faults: str | None, seconds: float | None, rate: float | None, has_etcd: bool
) -> GrayPlan:
    """Raises BadParameter, or CannotMeasure if this machine cannot run the plan."""
    try:
        chosen = parse_faults(DEFAULT_FAULTS if faults is None else faults.split(","))
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--faults") from None
    plan = GrayPlan(chosen, seconds or SECONDS, rate or RATE, has_etcd)
    limits = ("--seconds", plan.seconds, SECONDS_MIN), ("--rate", plan.rate, RATE_MIN)
    for option, value, least in limits:
        if value < least:
            message = f"--gray needs at least {least:g}, not {value:g}"
            raise typer.BadParameter(message, param_hint=option)
    for fault in chosen:
        if missing := find_missing_support(fault.kind):
            raise CannotMeasure(f"cannot inject {fault.name}: {missing}; or choose other --faults")
    if has_etcd and (missing := find_missing_etcd()):
        raise CannotMeasure(f"{missing}; or pass --no-etcd")
    return plan


def show_gray_faults(plan: GrayPlan, runner: Runner, page: Path | None) -> bool:
    """Run the plan and return whether every requirement was met. Raises CannotMeasure.

    The faults that were measured before an error are still reported.
    """
    progress = output.create_console(stderr=True)
    results: list[FaultResult] = []

    async def execute(part: GrayPlan, scratch: Path, stack: AsyncExitStack) -> bool:
        run, earlier = GrayRun(part, scratch), len(results)
        await run.start(stack)
        async for result in run.measure_all():
            results.append(result)
            progress.print(report.describe(result), style="dim", soft_wrap=True, markup=False)
        return _are_met(results[earlier:])

    try:
        for part in _split_by_security(plan):
            runner.run(partial(execute, part), holds=bool)
    finally:
        holds = _are_met(results) and len(results) == len(plan.faults)
        if results:
            faults = [*map(report.as_json, results)]
            document = {"seconds": plan.seconds, "rate": plan.rate, "faults": faults}
            parts = report.build_parts(results)
            output.show_result(runner.as_json, document | {"holds": holds}, *parts)
        if results and page:
            page.parent.mkdir(parents=True, exist_ok=True)
            page.write_text(report.render_markdown(results, machine_facts()), "utf-8")
    return holds


def _are_met(results: list[FaultResult]) -> bool:
    return not any(miss for result in results for miss in result.list_misses())


def _split_by_security(plan: GrayPlan) -> list[GrayPlan]:
    """Users exist only with TLS and authorization, so their faults get a cluster of their own."""
    secured = [fault for fault in plan.faults if fault.change == "user"]
    plain = [fault for fault in plan.faults if fault not in secured]
    parts = plan._replace(faults=secured, is_secure=True), plan._replace(faults=plain)
    return [
        part._replace(has_etcd=plan.has_etcd and not all(at.etcd_exemption for at in part.faults))
        for part in reversed(parts)
        if part.faults
    ]
