"""Format results and errors as text or JSON (docs/reference/cli.md).

The result goes to stdout, everything else to stderr.
"""

import json
import re
import sys
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Sequence
from typing import Any

from dynamo.codecs.json_view import is_deeper, to_json_types
from dynamo.errors import (
    Code,
    DynamoError,
    Failure,
    InvalidContext,
    InvalidRequest,
    ProtocolViolation,
    Unavailable,
)
from dynamo.toolkit.terminal import escape_controls
from dynamo_client.codecs import CODECS, JSON, MSGPACK, RAW, Codec
from dynamo_client.database import Database
from dynamo_client.errors import NoNodeAnswered, NotFound, OutcomeUnknown, Siblings

DONE, NOT_APPLIED, WRONG_USAGE, NOT_FOUND, UNKNOWN = range(5)
"""Exit statuses."""

DELETED = "(deleted)"
INDENTED_LEVELS = 64
"""A deeper result is printed on one line, because indentation would multiply its size."""
DECODED_LEVELS = 1024
"""As deep as MessagePack nests. Deeper JSON is shown as its text."""
_SURROGATES = re.compile(r"[\ud800-\udc7f\udd00-\udfff]")
"""JSON can hold these, and UTF-8 cannot. The others stand for the bytes of a file's name."""

START_HINT = (
    "Is the cluster running? Start one with `make run` or `dynamo-node up`, or name a node with "
    "--seeds HOST:PORT."
)


def print_json(value: dict[str, Any]) -> None:
    """Print the result of a `--json` command."""
    result = to_json_types(value)
    indent = None if is_deeper(result, INDENTED_LEVELS) else 2
    print_line(json.dumps(result, ensure_ascii=False, indent=indent, allow_nan=False))


def print_text(lines: Iterable[str], notes: Iterable[str] = ()) -> None:
    """Print result lines to stdout and notes to stderr."""
    for line in lines:
        print_line(line)
    for line in notes:
        print(escape_controls(line), file=sys.stderr)


def print_line(line: str, *, flush: bool = False) -> None:
    """Print a result. A terminal gets control characters escaped; a pipe gets the exact text."""
    is_terminal = sys.stdout is not None and sys.stdout.isatty()
    if not line.isascii():
        line = _SURROGATES.sub(lambda match: escape_controls(match[0]), line)
    print(escape_controls(line) if is_terminal else line, flush=flush)


def format_columns(rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Format rows as aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]


def format_context(context: bytes) -> str:
    """Encode a context or cursor as unpadded URL-safe Base64."""
    return urlsafe_b64encode(context).rstrip(b"=").decode()


def parse_context(text: str) -> bytes:
    """Invert `format_context`. Raises InvalidContext."""
    try:
        return urlsafe_b64decode(text.encode("ascii") + b"=" * (-len(text) % 4))
    except ValueError:
        raise InvalidContext(
            "invalid context; copy it exactly as `dynamo get` printed it"
        ) from None


def report_error(error: DynamoError, use_json: bool, is_write: bool) -> int:
    """Print an error and return its exit status."""
    if use_json:
        print_json(error_json(error))
    else:
        print_text((), _format_error(error, is_write))
    return exit_status(error)


def exit_status(error: DynamoError) -> int:
    """Return an error's exit status."""
    if isinstance(error, InvalidRequest):
        return WRONG_USAGE
    if isinstance(error, NotFound):
        return NOT_FOUND
    return UNKNOWN if isinstance(error, OutcomeUnknown) else NOT_APPLIED


def lenient_codec(db: Database, table: str) -> Codec:
    """Return a table's codec, but with undecodable values as bytes. `raw` stores text as UTF-8."""
    config = db.view().by_name.get(table)
    codec = CODECS[(config and config.codec) or MSGPACK.name]
    if codec is RAW:
        return codec._replace(
            encode=lambda value: RAW.encode(value.encode() if isinstance(value, str) else value)
        )
    return make_lenient(codec)


def make_lenient(codec: Codec) -> Codec:
    """Wrap a codec so that undecodable values are returned as bytes."""

    def decode(payload: bytes) -> Any:
        try:
            value = codec.decode(payload)
        except Exception:
            return payload
        return payload if codec is JSON and is_deeper(value, DECODED_LEVELS) else value

    return codec._replace(decode=decode)


def _format_error(error: DynamoError, is_write: bool) -> list[str]:
    if isinstance(error, NoNodeAnswered):
        # If another service is listening, advice to start a cluster would mislead.
        is_other_service = isinstance(error.__cause__, ProtocolViolation) or "TLS" in str(error)
        return [f"dynamo: {error}" if is_other_service else f"dynamo: {error}. {START_HINT}"]
    if isinstance(error, OutcomeUnknown) and not error.operation_id:
        return [f"unknown: {error.failure.sentence()}", "read the item, or repeat the command"]
    if isinstance(error, OutcomeUnknown):
        return [
            f"unknown: {error.failure.sentence()}",
            f"operation id: {error.operation_id}",
            f"ask later: dynamo outcome {error.operation_id}",
        ]
    if isinstance(error, Unavailable) and is_write:
        return [f"not applied: {error}"]
    return [f"dynamo: {error}"]


def error_json(error: DynamoError) -> dict[str, Any]:
    """Return an error's JSON object."""
    report: dict[str, Any] = {"error": error.kind, "message": str(error)}
    if isinstance(error, Unavailable):
        failure = error.failure
        report |= {"outcome": error.outcome, **_failure_fields(failure)}
    if isinstance(error, OutcomeUnknown):
        report["operation_id"] = error.operation_id
    if isinstance(error, Siblings):
        report |= {"values": error.values, "context": format_context(error.context)}
    return report


def _failure_fields(failure: Failure) -> dict[str, Any]:
    return {
        "code": Code(failure.code).name.lower(),
        "needed": failure.needed,
        "got": failure.got,
        "asked": failure.asked,
        "causes": dict(failure.causes),
        "retry_after_ms": failure.retry_after_ms,
    }
