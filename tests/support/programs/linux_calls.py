"""Linux calls for tests, which portable builds of Python lack."""

import ctypes
import errno
import os
import struct

from dynamo.toolkit.process import libc

PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434
NUMBERS = {
    "x86_64": {"memfd_create": 319, "preadv2": 327},
    "aarch64": {"memfd_create": 279, "preadv2": 286},
}
# From linux/prctl.h, linux/filter.h and linux/seccomp.h.
SET_SECCOMP, MODE_FILTER, NO_NEW_PRIVILEGES = 22, 2, 38
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, FAIL = 0x7FFF0000, 0x50000


def pidfd_open(pid):
    return _call("syscall", PIDFD_OPEN, pid, 0)


def pidfd_send_signal(handle, number):
    _call("syscall", PIDFD_SEND_SIGNAL, handle, number, 0, 0)


def forbid(name):
    """Make the kernel refuse a call of this process and its children, as a container's may."""
    instructions = (
        (LOAD, 0, 0, 0),
        (JUMP_IF_EQUAL, 0, 1, NUMBERS[os.uname().machine][name]),
        (RETURN, 0, 0, FAIL | errno.EPERM),
        (RETURN, 0, 0, ALLOW),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *at) for at in instructions))
    program = (ctypes.c_size_t * 2)(len(instructions), ctypes.addressof(code))
    _call("prctl", NO_NEW_PRIVILEGES, 1, 0, 0, 0)
    _call("prctl", SET_SECCOMP, MODE_FILTER, ctypes.addressof(program), 0, 0)


def _call(name, *numbers):
    return libc.call(name, *map(ctypes.c_long, numbers))
