"""Plans rings in a thread, because a large one takes seconds (dynamo.ring.placement).

    command ─▶ the core needs a plan ─▶ a thread computes it ─▶ the command is delivered again

Plans are cached by their inputs, so a client's retry uses the same one. The core repeats all its
other checks, including the epoch's, at each delivery.
"""

import asyncio
from collections.abc import Sequence
from concurrent.futures import Future
from functools import partial
from threading import Thread
from typing import NamedTuple, Self

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.membership.reconfiguration.manager import StillPlanning
from dynamo.messages.events import Received, Source
from dynamo.messages.membership import AdminRequest
from dynamo.model.placements import REGIONS_MAX
from dynamo.ring.placement import Plan, plan
from dynamo.ring.ring import Member, Ring, check_members
from dynamo_node.runtime.node import Node

WAITING_MAX = 8
"""Commands that wait for a plan. Further ones are answered with `busy`."""
PLANS_MAX = 2 * REGIONS_MAX
"""Plans that are cached until the epoch changes. A command may need two for each region."""


class _Inputs(NamedTuple):
    members: tuple[Member, ...]
    partitions: int
    n: int
    previous: Ring | None


class BackgroundPlanner:
    """Within its context, delays each command until the rings that it needs are planned."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._plans: dict[_Inputs, Plan | str] = {}
        """Each result, or why the inputs were refused."""
        self._epoch = 0
        """The epoch of those plans."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._turn = asyncio.Lock()
        """Only one thread competes with the event loop for the GIL."""
        self._is_stopping = False

    async def __aenter__(self) -> Self:
        self._node.core.reconfiguration.find_planner = lambda *command: partial(
            self._find_plan, *command
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_stopping = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _find_plan(
        self,
        source: Source,
        command: AdminRequest,
        members: Sequence[Member],
        partitions: int,
        n: int,
        previous: Ring | None,
    ) -> Plan:
        check_members(members)  # A weight of NaN would never find its plan.
        if self._epoch != self._node.core.epoch:
            self._epoch = self._node.core.epoch
            self._plans.clear()
        inputs = _Inputs(tuple(members), partitions, n, previous)
        found = self._plans.get(inputs)
        if isinstance(found, str):
            raise InvalidRequest(found)
        if found is not None:
            return found
        if self._is_stopping:
            raise Failure(Code.NOT_SERVING, f"{self._node.me} is stopping; try again").error()
        if len(self._tasks) >= WAITING_MAX:
            raise Failure(Code.NOT_SERVING, "other changes are being planned; try again").error()
        task = asyncio.create_task(self._plan(source, command, inputs))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(self._node.fail_on_error)
        raise StillPlanning

    async def _plan(self, source: Source, command: AdminRequest, inputs: _Inputs) -> None:
        async with self._turn:
            if inputs not in self._plans:
                result: Future[Plan | str] = Future()
                result.set_running_or_notify_cancel()
                # A daemon thread, so that a stopping node does not wait for it.
                Thread(target=_compute, args=(inputs, result), name="planner", daemon=True).start()
                self._plans[inputs] = await asyncio.wrap_future(result)
            if len(self._plans) > PLANS_MAX:
                del self._plans[next(iter(self._plans))]
            self._node.feed(Received(source, (tuple(command),)))


def _compute(inputs: _Inputs, result: Future[Plan | str]) -> None:
    try:
        result.set_result(plan(*inputs))
    except InvalidRequest as error:
        result.set_result(str(error))
    except Exception as error:
        result.set_exception(error)
