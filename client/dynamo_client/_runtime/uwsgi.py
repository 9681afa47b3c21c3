"""Refuse to leave a thread running in a process that uWSGI is about to fork.

By default uWSGI forks without Python's fork hooks. If another thread holds or awaits the
interpreter lock at that moment, the worker hangs before it runs any Python code.
"""

import os
import sys

from dynamo.errors import InvalidRequest

FORK_HOOKS = "py-call-uwsgi-fork-hooks"
FORK_HOOKS_SINCE = (2, 0, 21)
"""An earlier uWSGI ignores the option in a configuration file."""


def require_safe_forks() -> None:
    """Raise InvalidRequest if uWSGI will fork this process without the hooks."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid") or uwsgi.worker_id() != 0:
        return
    master = uwsgi.masterpid()
    will_fork = master == os.getpid() if master else uwsgi.numproc > 1
    can_call_hooks = uwsgi.has_threads and uwsgi.version_info[:3] >= FORK_HOOKS_SINCE
    if will_fork and not (can_call_hooks and _is_true(uwsgi.opt.get(FORK_HOOKS, False))):
        raise InvalidRequest(
            "the blocking client was used before uWSGI forked its workers, which could then hang; "
            f"start uWSGI with --enable-threads and either --lazy-apps or --{FORK_HOOKS}"
        )


def _is_true(option: object) -> bool:
    if isinstance(option, list):  # The option was repeated.
        option = option[-1]
    if isinstance(option, bytes):
        return option.lower() not in (b"false", b"off", b"no", b"0")
    return bool(option)
