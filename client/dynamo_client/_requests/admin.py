"""Orders to the cluster, and the tables that come of them: created, altered, dropped, told.

An order is decided by a majority of the members (dynamo.messages.membership.AdminRequest). Who returns
from one knows the epoch that it made; other clients are told of it by the nodes.
"""

import asyncio
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.messages.membership import ADMIN_REQUEST, ADMIN_RESPONSE, AdminResponse
from dynamo.model.schema import table_as_value
from dynamo.wire.frames import pack_message
from dynamo_client._cluster.router import Router
from dynamo_client._requests.single import Single

AGAIN_S = 0.05
"""Before an order is given again because another one won its epoch, or the node was busy."""


async def order(
    router: Router, action: str, fields: tuple[object, ...], epoch: int, timeout_ms: float
) -> AdminResponse:
    """Have it carried out; the verdict. Raises Unavailable, InvalidRequest."""
    try:
        pack_message(fields)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidRequest(f"`{action}` cannot be asked with {fields!r}: {error}") from None
    peer, now_ms = router.anyone(), router.calls.now_ms()
    if peer is None:
        raise Failure(Code.NOT_SERVING, "no node is linked").error()
    body = (action, epoch, fields)
    question = Single(router.calls, peer, ADMIN_REQUEST, ADMIN_RESPONSE, now_ms + timeout_ms, body)
    answer = await router.calls.run(question, now_ms, ahead=True)
    if isinstance(answer, Failure):
        raise answer.error()
    assert isinstance(answer, AdminResponse), "asked for a change"
    await router.learn(answer.epoch)
    return answer


async def change_table(
    router: Router, action: str, name: str, options: dict[str, Any], timeout_ms: float
) -> None:
    """`create`, `alter` or `drop` a table. Who loses to another order tries again.

    Raises InvalidRequest with the reason if it cannot be, Unavailable if no majority decided, or
    a change of members was under way all the time.
    """
    if type(name) is not str:
        raise InvalidRequest(f"a table's name is text, not {type(name).__name__}")
    fields: tuple[object, ...] = (name, options)
    if action == "drop":  # and not a later table of the name, if this is asked again
        known = router.view.by_name.get(name)
        options = {} if known is None else {"id": known.id}
        fields = (name, *options.values())
    until_ms, is_open = router.calls.now_ms() + timeout_ms, False
    while True:
        left_ms = max(until_ms - router.calls.now_ms(), 1.0)
        try:
            answer = await order(router, f"{action} table", fields, 0, left_ms)
        except Unavailable as error:  # who was asked is gone: it may have been decided
            verdict, text, is_open = "lost", str(error), True
        else:
            verdict, text = answer.verdict, answer.text
        if verdict == "won" or (is_open and _is_done(router, action, name, options)):
            return
        if verdict == "refused":
            raise InvalidRequest(text)
        # An attempt without time for its answer would make a known outcome unknown.
        if verdict == "open" or until_ms - router.calls.now_ms() <= 2 * AGAIN_S * 1000:
            is_open |= verdict == "open"
            raise Failure(Code.NOT_SERVING, text, unknown=is_open).error()
        await asyncio.sleep(AGAIN_S)


def _is_done(router: Router, action: str, name: str, options: dict[str, Any]) -> bool:
    """Whether an order whose answer was lost has been carried out, as far as is known here."""
    table = told(router).get(name)
    if action == "drop":
        return table is None or bool(table["id"] != options.get("id", table["id"]))
    if table is None:
        return False
    same = all(table.get(field) == value for field, value in options.items())
    return same or (action == "alter" and bool(table["settling"]))


def told(router: Router) -> dict[str, dict[str, Any]]:
    """Every table by name: its fields, and whether it still settles after an alteration."""
    told = {}
    for table in router.view.tables.values():
        value = table_as_value(table)
        settles = value.pop("extra", None) is not None
        value.pop("w_least", None)
        told[str(value.pop("name"))] = {**value, "settling": settles}
    return told
