"""The command that installs a missing extra."""

import os
import sys
from importlib.util import find_spec


def format_install_line(extra: str) -> str:
    """Return a shell command for this environment, which need not be the activated one.

    Another environment's pip would look for the package in an index instead.
    """
    import shlex  # imported late, because the client loads this module
    import shutil
    import subprocess

    join = subprocess.list2cmdline if sys.platform == "win32" else shlex.join
    install = ["install", f"dynamo-kv[{extra}]"]
    lock = os.path.normpath(os.path.join(__file__, "../../../../requirements.lock"))
    if os.path.isfile(lock):  # in a clone
        install += ["-c", lock]
    if shutil.which("pip") == os.path.join(os.path.dirname(sys.executable), "pip"):
        return join(["pip", *install])
    if find_spec("pip") is None and shutil.which("uv"):
        return join(["uv", "pip", *install, "--python", sys.executable])
    return join([sys.executable, "-m", "pip", *install])
