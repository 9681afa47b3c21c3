"""`dynamo --session FILE`: commands that name the same file are one session, one after the other.

The file holds the session's token, as `db.token()` and gRPC give it; the first command makes it.
"""

from pathlib import Path

from dynamo.errors import InvalidRequest
from dynamo.records.sessions import TOKEN_BYTES_MAX
from dynamo_client.cli.output import tell


def token_in(file: Path) -> bytes:
    """What earlier commands have seen. Raises InvalidRequest if nothing could be kept there."""
    try:
        with file.open("a+b") as opened:
            opened.seek(0)
            return opened.read(TOKEN_BYTES_MAX + 1)
    except OSError as error:
        raise InvalidRequest(f"{file} cannot keep a session: {error.strerror}") from None


def keep(file: Path, token: bytes) -> None:
    """For the next command. What this one has done stands, so a failure is only told."""
    try:
        file.write_bytes(token)
    except OSError as error:
        tell((), (f"the session was not kept in {file}: {error.strerror}",))
