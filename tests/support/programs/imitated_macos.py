"""As `sitecustomize`, this takes from a Linux Python what macOS lacks. The kernel stays Linux."""

import ctypes
import errno
import fcntl
import os
import sys
import sysconfig
import types
from importlib import import_module

LINUX_NAMES = {
    "os": "memfd_create RWF_NOWAIT fdatasync posix_fadvise posix_fallocate sched_getaffinity "
    "sched_setaffinity waitid pidfd_open pipe2 eventfd splice getrandom O_DIRECT O_TMPFILE O_PATH",
    "fcntl": "F_ADD_SEALS F_SEAL_SHRINK F_SETPIPE_SZ",
    "mmap": "MADV_DONTDUMP MAP_POPULATE",
    "resource": "RUSAGE_THREAD prlimit",
    "select": "epoll EPOLLIN",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN",
    "socket": "SO_PEERCRED TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK "
    "MSG_NOSIGNAL MSG_CMSG_CLOEXEC SOCK_SEQPACKET",
    "time": "CLOCK_BOOTTIME",
}
LINUX_FUNCTIONS = ("prctl", "mallopt", "malloc_trim", "fallocate", "memfd_create", "preadv2")


def refuse(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        if str(arguments[0]).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    elif event == "ctypes.dlsym" and arguments[1] in LINUX_FUNCTIONS:
        raise AttributeError(arguments[1])


ctypes.CDLL(None), sysconfig.get_config_vars()  # These must see the real platform.
for module, names in LINUX_NAMES.items():
    for name in names.split():
        vars(import_module(module)).pop(name, None)
fcntl.F_FULLFSYNC = 51  # Linux answers EINVAL, like a file system that lacks it.
sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)
sys.platform = "darwin"
os.process_cpu_count = os.cpu_count
sys.addaudithook(refuse)
