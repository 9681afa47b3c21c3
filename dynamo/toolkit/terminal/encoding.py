"""Make a command's output independent of the platform's code page and line ending."""

import codecs
import io
import json
import os
import sys

_ESCAPE = "dynamo-escape"


def configure_output() -> None:
    """Give pipes and files UTF-8, unless PYTHONIOENCODING is set, and untranslated newlines.

    A stream with another encoding gets JSON's escapes for the characters that it lacks.
    """
    codecs.register_error(_ESCAPE, _escape)
    is_chosen = bool(os.environ.get("PYTHONIOENCODING", "").partition(":")[0])
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            if not stream.isatty():
                encoding = stream.encoding if is_chosen else "utf-8"
                stream.reconfigure(encoding=encoding, errors=stream.errors, newline="\n")
            if stream.encoding != "utf-8" or stream.errors == "strict":
                stream.reconfigure(errors=_ESCAPE)


def _escape(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError), "the streams are only written"
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end
