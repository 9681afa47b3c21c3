"""Linux system calls through the C library. Every function may raise OSError.

`os` has only what the system headers declared when Python was built. Portable builds, such as
conda-forge's, use old headers, and so lack calls that the running system has.
"""

import ctypes
import errno
import os
import sys
from functools import cache

F_ADD_SEALS, F_SEAL_SHRINK = 1033, 2
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_RWF_NOWAIT = 8
_IoVector = ctypes.c_size_t * 2
"""`struct iovec`: an address and a length."""


def call(name: str, *arguments: object) -> int:
    """Call a function that returns -1 on failure. One that is missing fails with ENOSYS."""
    function = getattr(_load_library(), name, None) if sys.platform == "linux" else None
    if function is None:
        raise OSError(errno.ENOSYS, f"this system has no {name}")
    while (result := int(function(*arguments))) == -1:
        if (code := ctypes.get_errno()) != errno.EINTR:
            raise OSError(code, os.strerror(code))
    return result


def create_memory_file(name: str) -> int:
    """Return the descriptor of an anonymous file in memory, which can be sealed."""
    return call("memfd_create", name.encode(), _MFD_CLOEXEC | _MFD_ALLOW_SEALING)


def read_nowait(descriptor: int, buffer: bytearray, offset: int) -> int:
    """Read from the page cache, and return the count. Raises BlockingIOError for a cold page."""
    if hasattr(os, "RWF_NOWAIT"):  # ctypes would cost more than the read itself
        return os.preadv(descriptor, [buffer], offset, _RWF_NOWAIT)
    start = (ctypes.c_char * 0).from_buffer(buffer)
    vector = _IoVector(ctypes.addressof(start), len(buffer))
    # glibc's plain name takes a 32-bit offset on 32-bit systems; musl has only the plain name.
    name = "preadv64v2" if hasattr(_load_library(), "preadv64v2") else "preadv2"
    return call(name, descriptor, vector, 1, ctypes.c_int64(offset), _RWF_NOWAIT)


@cache
def _load_library() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
