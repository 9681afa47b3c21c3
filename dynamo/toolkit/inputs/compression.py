"""All decompression of files and messages (design/backups.md#imports-and-exports).

Invariant: no call expands more than a bounded piece, and the total is bounded too: by the caller's
limit for `inflate`, and by the size of the input for a file.
"""

import gzip
import io
import re
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import PurePosixPath
from typing import IO, Any, Final, cast
from zipfile import ZipFile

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
    decompressor, content = zlib.decompressobj(form), io.BytesIO()
    try:
        # In steps, because one call would hold its result twice.
        while piece := decompressor.decompress(data, min(size_max + 1, 16 << 20)):
            if content.tell() + len(piece) > size_max:
                raise ExpandsTooFar(f"it expands to more than {size_max:,} bytes")
            content.write(piece)
            if decompressor.eof:
                break
            data = decompressor.unconsumed_tail
    except zlib.error as error:
        raise ValueError(str(error)) from None
    if not decompressor.eof or decompressor.unused_data:
        raise ValueError("the compressed data has the wrong length")
    return content.getvalue()


def is_compressed(head: bytes) -> bool:
    """Return whether a file that starts with these four bytes is gzip, Zstandard or ZIP."""
    return head.startswith((_GZIP_START, ZIP_START)) or bool(_ZSTD_START.match(head))


class Expander:
    """Decompresses one file within the limit. Reading its streams may raise InputError."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.packed_bytes = 0
        """How much of the compressed file has been read."""

    def open_stream(self, head: bytes, file: IO[bytes]) -> IO[bytes]:
        """Return the content of a gzip or Zstandard file, which starts with `head`."""
        packed = join_pieces(self._count(file))
        if head.startswith(_GZIP_START):
            return join_pieces(self._limit(gzip.GzipFile(fileobj=packed, mode="rb")))
        with _translate_errors(self._name):
            from compression import zstd  # Python can be built without it

        return join_pieces(self._limit(zstd.ZstdFile(packed)))

    def open_member(self, archive: ZipFile, member: str) -> IO[bytes]:
        """Return a member's content. Raises KeyError if there is none of that name."""
        self.packed_bytes = archive.getinfo(member).compress_size
        with _translate_errors(self._name):
            return join_pieces(self._limit(archive.open(member)))

    def _count(self, file: IO[bytes]) -> Iterator[bytes]:
        for piece in read_pieces(file):
            self.packed_bytes += len(piece)
            yield piece

    def _limit(self, content: Any) -> Iterator[bytes]:
        size = 0
        with _translate_errors(self._name), content:
            for piece in read_pieces(content):
                size += len(piece)
                if size > (allowed := FREE_BYTES + EXPANSION_MAX * self.packed_bytes):
                    problem = f"its first {self.packed_bytes:,} bytes expand to over {allowed:,}"
                    raise InputError(self._name, None, f"{problem}; decompress the file first")
                yield piece


def open_archive(file: IO[bytes], name: str) -> ZipFile:
    """Read the directory of a seekable ZIP archive. Raises InputError."""
    with _translate_errors(name):
        archive = ZipFile(cast(IO[bytes], _ShortReads(file, name)))
        if sum(each.compress_size for each in archive.infolist()) > file.seek(0, io.SEEK_END):
            raise ValueError("its files are larger than the archive")  # which would lift the limit
        return archive


def find_only_file(archive: ZipFile, name: str) -> str:
    """Return the one member that is neither a directory nor hidden. Raises InputError."""
    files = [each.filename for each in archive.infolist() if not each.filename.endswith("/")]
    files = [each for each in files if not PurePosixPath(each).name.startswith(".")]
    if len(files) != 1:
        raise InputError(name, None, f"the archive has {len(files)} files; unpack it first")
    return files[0]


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

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (size := self._piece.readinto(buffer)):
            if (piece := next(self._pieces, None)) is None:
                return 0
            self._piece = io.BytesIO(piece)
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
