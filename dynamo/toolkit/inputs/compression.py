"""All decompression of files and messages (design/backups.md#imports-and-exports).

Invariant: no call expands more than a bounded piece, and the total is bounded too: by the caller's
limit for `inflate`, and by the size of the input for a stream.

The limit on decompression is above Deflate's highest ratio, so it never rejects an export. The
bzip2 and LZMA members of a ZIP file are expanded without `zipfile`, which applies no limit to them.
"""

import io
import os
import re
import shutil
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from copy import copy
from functools import partial
from itertools import chain
from pathlib import PurePosixPath
from stat import S_ISREG
from tempfile import TemporaryFile
from typing import IO, Any, Final, Literal, NamedTuple

from dynamo.toolkit.inputs.errors import InputError

EXPANSION_MAX = 1100
"""Bytes for each compressed byte. One layer of gzip or ZIP reaches 1,032 at most."""
FREE_BYTES = 64 << 20
"""What any file may expand to."""
DIRECTORY_BYTES_MAX = 4 << 20
"""The list of a ZIP archive's files, which takes ten times that in memory."""
ZLIB: Final = zlib.MAX_WBITS
GZIP: Final = zlib.MAX_WBITS + 16

_HEAD_BYTES, _PIECE_BYTES = 4096, 1 << 16
_LAYERS = 4
_NESTED_EXPANSION, _NESTED_FREE_BYTES = 4, 1 << 20
"""For an archive within an archive, which hardly shrinks."""
_ZSTD_STEP_BYTES = 512
"""Input that is decompressed at once; it can grow to 16 MiB."""
_GZIP, _ZIP = b"\x1f\x8b", b"PK\x03\x04"
_ZSTD = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""A frame, or a skippable frame (RFC 8878, section 3.1.2)."""
_STORED, _DEFLATE, _BZIP2, _LZMA = 0, 8, 12, 14
_LZMA_MEMORY_BYTES = 128 << 20
_ZIP_METHODS = {9: "Deflate64", 93: "Zstandard", 95: "xz", 99: "AES"}
_UNSUPPORTED = {rb"\xfd7zXZ": "xz", rb"BZh\d1AY&SY": "bzip2", rb"7z\xbc\xaf": "7z"}


class ExpandsTooFar(ValueError):
    """Compressed data is larger than the caller's limit."""


class Unpacked(NamedTuple):
    """A file's content and its first bytes. The stream is seekable for Parquet and XLSX."""

    kind: Literal["plain", "parquet", "xlsx"]
    head: bytes
    stream: IO[bytes]
    packed_bytes: int = 0
    """The size of the compressed file that held a Parquet file; 0 if there was none."""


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
    """Return whether `unpack` would decompress a file that starts with these four bytes."""
    return head.startswith((_GZIP, _ZIP)) or bool(_ZSTD.match(head))


def unpack(stream: IO[bytes], name: str, stack: ExitStack) -> Unpacked:
    """Remove each layer of gzip, Zstandard and ZIP. Raises InputError, also while reading."""
    budget = _Budget(name)
    for layer in range(_LAYERS):
        head, stream = _peek(stream)
        if layer:
            budget.is_nested = is_compressed(head)
        if head.startswith(b"PAR1\x15"):
            stream = _make_seekable(stream, stack)
            return Unpacked("parquet", head, stream, budget.packed_bytes)
        if head.startswith(_ZIP):
            stream = _make_seekable(stream, stack)
            archive = stack.enter_context(ZipArchive(stream, name))
            if "[Content_Types].xml" in archive.namelist():
                return Unpacked("xlsx", head, stream)
            budget.packed_bytes = budget.packed_bytes or archive.size
            pieces = archive.read_pieces(archive.find_only_file())
        elif is_compressed(head):
            packed = stream if layer else join_pieces(budget.count(stream))
            pieces = (_read_gzip if head.startswith(_GZIP) else _read_zstd)(packed, name)
        else:
            for signature, method in _UNSUPPORTED.items():
                if re.match(signature, head):
                    problem = f"{method} is not supported; decompress the file or use gzip"
                    raise InputError(name, None, problem)
            return Unpacked("plain", head, stream)
        stream = join_pieces(budget.limit(pieces, layer))
    raise InputError(name, None, "archives are nested too deeply; unpack the file first")


def join_pieces(pieces: Iterator[bytes]) -> IO[bytes]:
    """Return a stream of the pieces."""
    return io.BufferedReader(_PieceStream(pieces))


class ZipArchive(ExitStack):
    """A ZIP archive in a seekable stream. Every method may raise InputError."""

    def __init__(self, stream: IO[bytes], name: str) -> None:
        from zipfile import ZipFile

        super().__init__()
        self.filename, self.size = name, stream.seek(0, io.SEEK_END)
        with self._translate_errors():
            self._zip = self.enter_context(ZipFile(_ShortReads(stream, name)))

    def namelist(self) -> list[str]:
        return self._zip.namelist()

    def find_only_file(self) -> str:
        """Return the name of the one member that is neither a directory nor hidden."""
        files = [
            each
            for each in self.namelist()
            if not each.endswith("/") and not PurePosixPath(each).name.startswith(".")
        ]
        if len(files) != 1:
            problem = f"the archive has {len(files)} files; unpack it first"
            raise InputError(self.filename, None, problem)
        return files[0]

    def read_pieces(self, member: str) -> Iterator[bytes]:
        """Yield a member's content. Raises KeyError if there is none of that name."""
        if (method := self._zip.getinfo(member).compress_type) in (_BZIP2, _LZMA):
            with self._translate_errors():
                yield from self._expand_member(member)
            return
        if method not in (_STORED, _DEFLATE):
            problem = f"the archive uses {_ZIP_METHODS.get(method, f'method {method}')}"
            raise InputError(self.filename, None, f"{problem}; unpack it first, or use Deflate")
        with self._translate_errors(), self._zip.open(member) as file:
            yield from iter(partial(file.read, _PIECE_BYTES), b"")

    def _expand_member(self, member: str) -> Iterator[bytes]:
        """Read bzip2 or LZMA as if stored, because zipfile expands those without a limit."""
        info = self._zip.getinfo(member)
        stored = copy(info)
        stored.compress_type, stored.file_size = _STORED, info.compress_size
        del stored.CRC  # It covers the expanded content.
        with self._zip.open(stored) as file:
            read = _read_bzip2 if info.compress_type == _BZIP2 else _read_zip_lzma
            size = checksum = 0
            for piece in read(file, info.file_size):
                size, checksum = size + len(piece), zlib.crc32(piece, checksum)
                yield piece
        if (size, checksum) != (info.file_size, info.CRC):
            raise ValueError(f"{member} has the wrong length or checksum")

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        from zipfile import BadZipFile

        try:
            yield
        except InputError:
            raise
        except RuntimeError as error:  # encrypted, or of a newer version
            raise InputError(self.filename, None, f"{error}; unpack the archive first") from None
        except (BadZipFile, EOFError, OSError, OverflowError, ValueError, zlib.error) as error:
            raise _build_damage_error(self.filename, error) from None


class _Budget:
    """Bounds what each layer of one file expands to, by the bytes read from the file itself."""

    def __init__(self, name: str) -> None:
        self._name, self.packed_bytes, self._innermost = name, 0, 0
        self.is_nested = False
        """Whether the innermost layer holds another archive."""

    def count(self, file: IO[bytes]) -> Iterator[bytes]:
        for piece in _read_available(file):
            self.packed_bytes += len(piece)
            yield piece

    def limit(self, pieces: Iterator[bytes], layer: int) -> Iterator[bytes]:
        self._innermost, self.is_nested, size = layer, False, 0
        for piece in pieces:
            allowed = FREE_BYTES + EXPANSION_MAX * self.packed_bytes
            if self.is_nested or layer < self._innermost:
                allowed = _NESTED_FREE_BYTES + _NESTED_EXPANSION * self.packed_bytes
            if (size := size + len(piece)) > allowed:
                problem = f"its first {self.packed_bytes:,} bytes expand to over {allowed:,}"
                raise InputError(self._name, None, f"{problem}; decompress the file first")
            yield piece


def _read_gzip(file: IO[bytes], name: str) -> Iterator[bytes]:
    import gzip

    try:
        with gzip.GzipFile(fileobj=file, mode="rb") as stream:
            yield from iter(partial(stream.read1, _PIECE_BYTES), b"")
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise _build_damage_error(name, error) from None


def _read_bzip2(file: IO[bytes], size: int) -> Iterator[bytes]:
    import bz2

    yield from _expand(bz2.BZ2Decompressor(), b"", file, size)


def _read_zip_lzma(file: IO[bytes], size: int) -> Iterator[bytes]:
    """The member starts with four bytes of its own and LZMA's five (APPNOTE.TXT, section 5.8.8)."""
    import lzma

    header = file.read(9)[4:] + b"\xff" * 8  # that of an .lzma file of unknown length
    decompressor = lzma.LZMADecompressor(lzma.FORMAT_ALONE, _LZMA_MEMORY_BYTES)
    try:
        yield from _expand(decompressor, header, file, size)
    except lzma.LZMAError as error:
        raise ValueError(str(error)) from None


def _expand(decompressor: Any, data: bytes, file: IO[bytes], size: int) -> Iterator[bytes]:
    """Yield up to `size` bytes from a decompressor of bz2 or lzma, which is given `data` first."""
    while size and not decompressor.eof:
        if decompressor.needs_input and not (data := data + file.read(_PIECE_BYTES)):
            return
        piece, data = decompressor.decompress(data, min(size, _PIECE_BYTES)), b""
        size -= len(piece)
        yield piece


def _read_zstd(file: IO[bytes], name: str) -> Iterator[bytes]:
    """The library's stream reader takes a truncated frame for a complete one."""
    try:
        import zstandard
    except ModuleNotFoundError:
        problem = "reading Zstandard needs the library; pip install zstandard"
        raise InputError(name, None, problem) from None
    context, frame, rest = zstandard.ZstdDecompressor(), None, b""
    try:
        while step := rest or file.read(_ZSTD_STEP_BYTES):
            frame = frame or context.decompressobj()
            yield frame.decompress(step)
            frame, rest = (None, frame.unused_data) if frame.eof else (frame, b"")
    except zstandard.ZstdError as error:
        if "too much memory" in str(error):
            problem = "its Zstandard window exceeds 128 MiB; compress it without --long"
            raise InputError(name, None, problem) from None
        raise _build_damage_error(name, error) from None
    if frame is not None:
        raise _build_damage_error(name, "the last Zstandard frame is incomplete")


def _build_damage_error(name: str, cause: object) -> InputError:
    return InputError(name, None, f"the file is damaged or truncated: {cause}; get a complete copy")


def _read_available(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield what has arrived, so that a pipe's first lines need not wait for later ones."""
    read: Callable[[int], bytes] = getattr(stream, "read1", stream.read)
    return iter(partial(read, _PIECE_BYTES), b"")


def _peek(stream: IO[bytes]) -> tuple[bytes, IO[bytes]]:
    """Return the first bytes and a stream that still starts with them."""
    head = stream.read(_HEAD_BYTES)
    if len(head) < _HEAD_BYTES:
        return head, io.BytesIO(head)
    if isinstance(stream, io.BufferedReader) and _can_seek(stream):
        stream.seek(-len(head), io.SEEK_CUR)
        return head, stream
    return head, join_pieces(chain([head], _read_available(stream)))


def _can_seek(stream: IO[bytes]) -> bool:
    """On Windows a pipe claims to be seekable, but a seek only discards the buffered bytes."""
    is_descriptor = isinstance(getattr(stream, "raw", None), io.FileIO)
    return stream.seekable() and (not is_descriptor or S_ISREG(os.fstat(stream.fileno()).st_mode))


def _make_seekable(stream: IO[bytes], stack: ExitStack) -> IO[bytes]:
    if stream.seekable():
        return stream
    file = stack.enter_context(TemporaryFile())  # noqa: SIM115
    shutil.copyfileobj(stream, file)
    file.seek(0)
    return file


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
