"""All decompression of files and messages (design/backups.md#imports-and-exports).

Invariant: no call expands more than a bounded piece, and the total is bounded too: by the caller's
limit for `inflate`, and by the size of the input for a file.
"""

import gzip
import io
import os
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import PurePosixPath
from typing import IO, Any, Final, cast
lazy from zipfile import ZipFile

from dynamo.toolkit.inputs.errors import InputError

EXPANSION_MAX = 1100
"""Bytes for each compressed byte. Deflate reaches 1,032 at most, so no export is refused."""
FREE_BYTES = 64 << 20
"""What any file may expand to."""
DIRECTORY_BYTES_MAX = 4 << 20
"""The list of a ZIP archive's files, which takes ten times that in memory."""
ZLIB: Final = zlib.MAX_WBITS
GZIP: Final = zlib.MAX_WBITS + 16
ZIP_START: Final = b"PK\x03\x04"

_PIECE_BYTES = 1 << 16
_GZIP_START = b"\x1f\x8b"
_ZSTD_START = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""A frame, or a skippable frame (RFC 8878, section 3.1.2)."""


class ExpandsTooFar(ValueError):
    """Compressed data is larger than the caller's limit."""


def inflate(data: bytes, size_max: int, form: int = ZLIB) -> bytes:
    """Expand one ZLIB or GZIP stream. Raises ExpandsTooFar, or ValueError if it is damaged."""
    decompressor = zlib.decompressobj(form)
    try:
        content = decompressor.decompress(data, size_max + 1)
    except zlib.error as error:
        raise ValueError(str(error)) from None
    if len(content) > size_max:
        raise ExpandsTooFar(f"it expands to more than {size_max:,} bytes")
    if not decompressor.eof or decompressor.unused_data:
        raise ValueError("the compressed data has the wrong length")
    return content


def inflate_pieces(data: bytes) -> Iterator[bytes]:
    """Yield the content of one ZLIB stream. Raises ValueError if it is damaged."""
    decompressor = zlib.decompressobj()
    while not decompressor.eof:
        try:
            piece = decompressor.decompress(data, _PIECE_BYTES)
        except zlib.error as error:
            raise ValueError(str(error)) from None
        if not (piece or decompressor.eof):
            raise ValueError("the compressed data has the wrong length")
        data = decompressor.unconsumed_tail
        yield piece


def is_compressed(head: bytes) -> bool:
    """Return whether a file that starts with these four bytes is gzip, Zstandard or ZIP."""
    return head.startswith((_GZIP_START, ZIP_START)) or bool(_ZSTD_START.match(head))


def is_workbook(head: bytes, file: IO[bytes], name: str) -> bool:
    """Return whether a file is XLSX, which is a ZIP archive too. Raises InputError."""
    if not head.startswith(ZIP_START):
        return False
    with _translate_errors(name), _open_archive(file, name) as archive:
        return "[Content_Types].xml" in archive.namelist()


def expand(head: bytes, file: IO[bytes], name: str) -> Iterator[bytes]:
    """Yield the content of a compressed file, which starts with `head`. Raises InputError."""
    size = 0
    with _translate_errors(name), _open_content(head, file, name) as content:
        for piece in read_pieces(content):
            size += len(piece)
            packed = measure_file(file)
            if size > (allowed := FREE_BYTES + EXPANSION_MAX * packed):
                problem = f"its first {packed:,} bytes expand to over {allowed:,}"
                raise InputError(name, None, f"{problem}; decompress the file first")
            yield piece


def measure_file(file: IO[bytes]) -> int:
    """Return the size of a named file, or how much of a stream has been read."""
    return os.path.getsize(file.name) if file.seekable() else file.tell()


def _open_content(head: bytes, file: IO[bytes], name: str) -> Any:
    if head.startswith(_GZIP_START):
        return gzip.open(file)
    if not head.startswith(ZIP_START):
        from compression import zstd  # Python can be built without it

        return zstd.open(file)
    archive = _open_archive(file, name)
    files = [each for each in archive.namelist() if not each.endswith("/")]
    files = [each for each in files if not PurePosixPath(each).name.startswith(".")]
    if len(files) != 1:
        raise InputError(name, None, f"the archive has {len(files)} files; unpack it first")
    return archive.open(files[0])


def _open_archive(file: IO[bytes], name: str) -> ZipFile:
    return ZipFile(cast(IO[bytes], _ShortReads(file, name)))


@contextmanager
def _translate_errors(name: str) -> Iterator[None]:
    try:
        yield
    except InputError:
        raise
    except (ImportError, RuntimeError) as error:  # encrypted, or of a method that Python lacks
        raise InputError(name, None, f"{error}; unpack the archive first") from None
    except Exception as error:  # each method has its own types
        problem = f"the file is damaged or truncated: {error}; get a complete copy"
        if "too much memory" in str(error):
            problem = "its Zstandard window exceeds 128 MiB; compress it without --long"
        raise InputError(name, None, problem) from None


def read_pieces(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield what has arrived, so that a pipe's first lines need not wait for later ones."""
    read: Callable[[int], bytes] = getattr(stream, "read1", stream.read)
    return iter(partial(read, _PIECE_BYTES), b"")


def join_pieces(pieces: Iterator[bytes]) -> IO[bytes]:
    """Return a stream of the pieces."""
    return io.BufferedReader(_PieceStream(pieces))


class _PieceStream(io.RawIOBase):
    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces, self._piece = pieces, io.BytesIO()
        self._position = 0

    def tell(self) -> int:
        return self._position

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (size := self._piece.readinto(buffer)):
            if (piece := next(self._pieces, None)) is None:
                return 0
            self._piece = io.BytesIO(piece)
        self._position += size
        return size


class _ShortReads:
    """A file for zipfile, which reads an archive's whole directory with one call."""

    def __init__(self, stream: IO[bytes], name: str) -> None:
        self._stream, self._name = stream, name
        self.seek, self.tell, self.seekable = stream.seek, stream.tell, stream.seekable

    def read(self, size: int = -1, /) -> bytes:
        if size > DIRECTORY_BYTES_MAX:
            raise InputError(self._name, None, "the archive has too many files; unpack it first")
        return self._stream.read(size)
