"""Repeats a table command until it is decided or the caller's time is up.

A node gives each proposal a few seconds and makes one at a time, so a busy cluster needs repeats.

Invariant: neither a repeat nor a late attempt undoes another change. Every attempt names an epoch,
and the node refuses it in any other. A drop names the table's id, and a creation is refused if the
name is taken. Once an alteration may have been applied, each repeat names an epoch up to which that
can have been the table's only change.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeAlias

from dynamo.errors import Code, Failure
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import AlterTable, CreateTable, DropTable, TableCommand
from dynamo.messages.membership import AdminResponse
from dynamo.model.table_effects import KnownTables, has_taken_effect, may_have_been_overridden

RETRY_PAUSE_MS = 50
"""The pause before repeating a command that is undecided, lost its epoch or found the node busy."""
UNDECIDED = (
    "the table change was not decided in time, but may still be; it needs a majority of the "
    "members, so check `dynamo status`"
)
_OVERTAKEN = (
    "the alteration may have been applied and then overridden by another change, so it was not "
    "repeated; describe the table to check its settings"
)

SendCommand: TypeAlias = Callable[
    [str, tuple[object, ...], int, float], Awaitable[AdminResponse | Failure]
]
"""Makes one attempt, given an `AdminRequest`'s action, fields and epoch, and a timeout in ms."""


async def decide_table_change(
    action: str,
    name: str,
    options: Mapping[str, Any],
    *,
    send: SendCommand,
    get_tables: Callable[[], KnownTables],
    left_ms: Callable[[], float],
) -> Failure | None:
    """Create, alter or drop a table. Return None once that is done, or else the failure.

    The options of a drop may have the table's `id`. A refusal has the code INVALID_REQUEST.
    """
    command: TableCommand
    if action == "drop":  # send the id, so that a repeat cannot drop a re-created table
        known = get_tables().find(name)
        options = {"id": options.get("id") or (known.id if known else 0)}
        command = DropTable(name, options["id"])
    else:
        command = CreateTable(name, options) if action == "create" else AlterTable(name, options)
    maybe_applied = was_undecided = False
    while True:
        latest = get_tables()
        if not maybe_applied:
            before = latest
        is_overtaken = action == "alter" and may_have_been_overridden(name, before, latest)
        # An attempt for a past epoch is never applied, but its refusal can confirm the effect.
        epoch = before.epoch if is_overtaken else latest.epoch
        response = await send(*encode_command(command), epoch, left_ms())
        failure = response if isinstance(response, Failure) else _find_failure(response)
        if failure is None:
            return None
        refusal = failure.message if failure.code is Code.INVALID_REQUEST else ""
        maybe_applied |= failure.unknown
        was_undecided |= failure.unknown and (
            failure.code is Code.DEADLINE_EXCEEDED or failure.message == UNDECIDED
        )
        if maybe_applied and has_taken_effect(
            action, options, get_tables().find(name), refusal=refusal
        ):
            return None
        if refusal:
            return failure
        if is_overtaken:
            return Failure(Code.NOT_SERVING, _OVERTAKEN, unknown=True)
        is_transient = failure.unknown or failure.code is Code.NOT_SERVING
        # An attempt without time for its answer would make a known outcome unknown.
        if not is_transient or left_ms() <= 2 * RETRY_PAUSE_MS:
            if was_undecided:
                return _build_failure(UNDECIDED, unknown=True)
            if is_transient:
                return _build_failure(failure.sentence(), unknown=maybe_applied)
            return failure._replace(unknown=maybe_applied)
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)


def _find_failure(response: AdminResponse) -> Failure | None:
    if response.verdict == "won":
        return None
    if response.verdict == "refused":
        return Failure(Code.INVALID_REQUEST, response.text)
    is_open = response.verdict == "open"
    return _build_failure(UNDECIDED if is_open else response.text, unknown=is_open)


def _build_failure(message: str, *, unknown: bool) -> Failure:
    return Failure(Code.NOT_SERVING, message, unknown=unknown, retry_after_ms=RETRY_PAUSE_MS)
