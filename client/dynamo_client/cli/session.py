"""`dynamo --session FILE`: successive commands share a session token through a file.

The token has the format of `db.token()` and the gRPC API. The first command creates the file.
"""

from pathlib import Path

from dynamo.errors import InvalidRequest
from dynamo.records.sessions import TOKEN_BYTES_MAX
from dynamo.toolkit.process.files import open_private
from dynamo_client.cli.output import print_text


def load_token(file: Path) -> bytes:
    """Read the token. Raises InvalidRequest if the file is not writable."""
    try:
        with open(file, "a+b", opener=open_private) as opened:
            opened.seek(0)
            return opened.read(TOKEN_BYTES_MAX + 1)
    except OSError as error:
        raise InvalidRequest(f"cannot use {file} as a session file: {error.strerror}") from None


def save_token(file: Path, token: bytes) -> None:
    """Write the token. A failure is only a warning, because the command has already run."""
    try:
        with open(file, "wb", opener=open_private) as opened:
            opened.write(token)
    except OSError as error:
        print_text((), (f"cannot save the session to {file}: {error.strerror}",))
