"""A table's description, as JSON types and as text."""

from typing import NotRequired, TypedDict


class FieldDescription(TypedDict):
    name: str
    type: str
    fields: NotRequired[list[FieldDescription]]
    """The parts of an index key whose type is `composite`."""


class IndexDescription(TypedDict):
    name: str
    key: FieldDescription | None
    """None if it is the item's own key."""
    sort_key: FieldDescription | None
    state: str
    """`building` or `active`."""


class StreamDescription(TypedDict):
    id: str
    state: str
    shards: int
    view: str | None
    """DynamoDB's StreamViewType."""


class BackfillDescription(TypedDict):
    percent: int | None
    """None if no node has reported yet."""
    problem: str | None
    """Why it cannot continue at present."""


class Description(TypedDict):
    """Field names are part of the CLI's JSON output."""

    kind: str
    state: str
    created_ms: int
    key: FieldDescription | None
    """None unless the keys are attributes of the item."""
    sort_key: FieldDescription | None
    indexes: list[IndexDescription]
    stream: StreamDescription | None
    ttl_field: str | None
    backfill: BackfillDescription | None


def summarize(table: Description) -> list[tuple[str, str]]:
    """Return a label and a text for each fact."""
    rows = [("kind", table["kind"]), ("state", table["state"])]
    if table["key"] is not None:
        rows.append(("key", _format_keys(table["key"], table["sort_key"])))
    for index in table["indexes"]:
        state = "" if index["state"] == "active" else f"; {index['state']}"
        keys = _format_keys(index["key"], index["sort_key"])
        rows.append(("index", f"{index['name']}: {keys}{state}"))
    stream = table["stream"]
    parts = ["off"] if stream is None else [stream["state"], stream["view"] or ""]
    rows += [("stream", ", ".join(filter(None, parts))), ("ttl_field", table["ttl_field"] or "off")]
    if backfill := table["backfill"]:
        percent = backfill["percent"]
        text = "starting" if percent is None else f"{percent} % done"
        problem = backfill["problem"]
        rows.append(("backfill", f"{text}; stalled: {problem}" if problem else text))
    return rows


def _format_keys(key: FieldDescription | None, sort_key: FieldDescription | None) -> str:
    text = "the item's key" if key is None else _format_field(key)
    return text if sort_key is None else f"{text}, sorted by {_format_field(sort_key)}"


def _format_field(key: FieldDescription) -> str:
    return " + ".join(f"{each['name']} ({each['type']})" for each in key.get("fields", [key]))
