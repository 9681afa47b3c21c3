"""Run a command that ends with its parent, however that ends: `tied.py PARENT COMMAND …`.

The kernel sends SIGTERM to the process when the one that started it is gone. It stays so over
`exec`, so the command needs to know nothing of it. A script of its own, so that it starts at once.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    parent, *command = sys.argv[1:]
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, int(signal.SIGTERM))
    if os.getppid() == int(parent):  # else it was gone before
        os.execv(command[0], command)
