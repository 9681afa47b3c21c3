"""Validation, matching and encoding of events."""

import re
from collections.abc import Iterable, Sequence
from typing import Any

from google.protobuf.message import DecodeError, Message

from dynamo_protos.shop.events_pb2 import Event, EventRule
from dynamo_shop.domain.errors import (
    InvalidArgument,
    LimitExceeded,
    MalformedRecord,
    UnsupportedFormat,
)
from dynamo_shop.domain.ids import check_id

EVENTS_MAX = 500
"""Events per request and per append. Must stay below OFFSETS_PER_BATCH."""
OFFSETS_PER_BATCH = 1000
EVENT_BYTES_MAX = 400_000
"""Holds an order of 500 lines. An event must fit a batch."""
TEXT_CHARS_MAX = 200
PATTERNS_MAX = 20
"""Kinds, or attributes, in one filter."""

_FORMAT = 1
_NAME = r"[a-z0-9_-]{1,30}"


def check_name(field: str, name: str) -> None:
    """Validate the name of a topic, group or queue. A group's queue is TOPIC.GROUP."""
    if not re.fullmatch(rf"{_NAME}(\.{_NAME})?" if field == "queue" else _NAME, name):
        message = f"{field} {name[:64]!r} is invalid: use 1 to 30 lowercase letters, digits, - or _"
        raise InvalidArgument(field, message)


def check_range(field: str, value: int, high: int) -> None:
    if not 0 <= value <= high:
        raise InvalidArgument(field, f"{field} must be 0 to {high:,}, got {value}")


def check_events(events: Sequence[Event]) -> None:
    if not 1 <= len(events) <= EVENTS_MAX:
        raise InvalidArgument("events", f"pass 1 to {EVENTS_MAX} events, got {len(events)}")
    for event in events:
        for field in ("event_id", "key", "kind"):
            _check_text(f"events.{field}", getattr(event, field))
        if (size := event.ByteSize()) > EVENT_BYTES_MAX:
            raise LimitExceeded(f"an event has {size:,} bytes; send at most {EVENT_BYTES_MAX:,}")


def check_patterns(field: str, patterns: Sequence[str]) -> None:
    if len(patterns) > PATTERNS_MAX:
        raise InvalidArgument(field, f"pass at most {PATTERNS_MAX} {field}, got {len(patterns)}")
    for pattern in patterns:
        _check_text(field, pattern)


def check_rule(rule: EventRule) -> None:
    check_id("rule_id", rule.rule_id)
    check_name("topic", rule.topic)
    check_name("queue", rule.queue)
    check_patterns("kinds", rule.kinds)
    check_patterns("attributes", list(rule.attributes))
    check_patterns("attributes", list(rule.attributes.values()))


def _check_text(field: str, text: str) -> None:
    if len(text) > TEXT_CHARS_MAX:
        message = f"{field} has {len(text)} characters; use at most {TEXT_CHARS_MAX}"
        raise InvalidArgument(field, message)


def matches_any(patterns: Iterable[str], text: str) -> bool:
    """A trailing * in a pattern matches any ending."""
    return any(
        text.startswith(each[:-1]) if each[-1:] == "*" else text == each for each in patterns
    )


def matches_rule(rule: EventRule, event: Event) -> bool:
    return (
        event.offset > rule.after_offset
        and matches_any(rule.kinds or ["*"], event.kind)
        and all(
            name in event.attributes and matches_any([pattern], event.attributes[name])
            for name, pattern in rule.attributes.items()
        )
    )


def as_value(message: Message, *more: Any) -> list[Any]:
    return [_FORMAT, message.SerializeToString(), *more]


def from_value[M: Message](kind: type[M], value: Any) -> M:
    try:
        if value[0] == _FORMAT:
            return kind.FromString(value[1])
    except (TypeError, LookupError, DecodeError) as error:
        raise MalformedRecord("event", error) from error
    raise UnsupportedFormat("event", value[0])
