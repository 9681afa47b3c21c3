"""`dynamo watch`, which follows the table's change log."""

import asyncio
import json
from collections.abc import Callable
from functools import partial
from typing import Any

from dynamo.codecs.json_view import format_value, to_json_types
from dynamo.errors import CursorTooOld, InvalidRequest, UnknownTable
from dynamo.transactions.table_model import TableModel
from dynamo_client.cli.change_printer import print_group, print_stream
from dynamo_client.cli.commands.transactional.ranges import report_keys
from dynamo_client.cli.output import DELETED, format_context, print_text
from dynamo_client.database import Database
from dynamo_client.streams.group import Group
from dynamo_client.transactions.changes import (
    LAST_PAUSE_S,
    TransactionalChange,
    TransactionalChanges,
)
from dynamo_client.transfer.progress import retry_transient

ChangeStream = TransactionalChanges | Group[TransactionalChange]


async def watch(
    db: Database,
    model: TableModel,
    cursor: bytes | None,
    existing: bool,
    limit: int | None,
    *,
    as_json: bool,
) -> None:
    """Print changes until the log is disabled."""
    name = model.info.name
    if cursor is None:
        await _wait_until_enabled(db, model)
    changes = db.transactions.table(name).watch(cursor, existing=existing)
    form = _choose_format(model, changes, as_json=as_json)
    try:
        await print_stream(changes, limit, form, start=cursor, shows_cursor=not as_json)
    except (CursorTooOld, UnknownTable) as error:
        if changes._has_ended:
            print_text((), (f"the stream of {name} has ended",))
        elif isinstance(error, UnknownTable):
            raise
        else:
            raise CursorTooOld(
                f"the stream of {name} does not have the changes after this cursor; "
                "start again with --existing"
            ) from None


async def consume(
    db: Database,
    model: TableModel,
    group: Group[TransactionalChange],
    limit: int | None,
    *,
    as_json: bool,
) -> None:
    """Print the changes that a consumer group assigns to this process."""
    await _wait_until_enabled(db, model)
    await print_group(group, limit, _choose_format(model, group, as_json=as_json))


async def _wait_until_enabled(db: Database, model: TableModel) -> None:
    """A log that is being switched on may still miss changes. Raises InvalidRequest without one."""
    info, name = model.info, model.info.name
    while info.log is not None and info.log.state == "enabling":
        if info is model.info:
            print_text((), (f"waiting until the stream of {name} is enabled",))
        await asyncio.sleep(LAST_PAUSE_S)
        info = await retry_transient(partial(db.transactions.describe_table, name))
    if info.log is None:
        raise InvalidRequest(f"{name} has no stream; run `dynamo table alter {name} --stream`")


def _choose_format(
    model: TableModel, changes: ChangeStream, *, as_json: bool
) -> Callable[[TransactionalChange], str]:
    return partial(_format_json, model, changes) if as_json else partial(_format_text, model)


def _format_text(model: TableModel, change: TransactionalChange) -> str:
    value = format_value(change.value) if change.found else DELETED
    return "\t".join((*model.format_keys(change.key, change.sort_key), value))


def _format_json(model: TableModel, changes: ChangeStream, change: TransactionalChange) -> str:
    cursor = None if isinstance(changes, Group) else changes.cursor
    report: dict[str, Any] = {
        **report_keys(model, change.key, change.sort_key),
        "values": [*map(model.render_item, change.values)],
        "old": model.render_item(change.old),
        "time_ms": change.time_ms or None,
        "expired": change.is_expiry,
        "cursor": cursor and format_context(cursor),
    }
    return json.dumps(to_json_types(report), ensure_ascii=False)
