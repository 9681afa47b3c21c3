"""The chart's hooks. A failure aborts the upgrade with all pods in place.

Usage: hooks.py check|scale-down STATEFULSET REPLICAS SERVICE...
Argo CD also runs them before the first install, when none of the Services exists.
"""

import json
import os
import re
import socket
import subprocess
import sys

DYNAMO = ("dynamo", "--timeout-ms", "10000")
SAFE, CAUTION = 0, 5
"""Exit statuses of `dynamo doctor`. No repair removes a caution, such as for a table with N = 1."""
SETTLE_S = 30
"""How long a node that has just restarted may take to catch up."""


def has_address(service: str) -> bool:
    """A Service with a cluster IP has one even while its pods are down. DNS failures are raised."""
    try:
        socket.getaddrinfo(service, None)
    except socket.gaierror as error:
        if error.errno not in (socket.EAI_NONAME, socket.EAI_NODATA):
            raise
        return False
    return True


def fall_back_to_plaintext() -> None:
    """The upgrade to the TLS mode `optional` may find pods that have no TLS yet."""
    if subprocess.run([*DYNAMO, "status"], capture_output=True).returncode:
        for name in ("DYNAMO_TLS_CA", "DYNAMO_TLS_CERT", "DYNAMO_TLS_KEY"):
            del os.environ[name]


def find_members(stateful_set: str, first: int) -> list[str]:
    """Return the members, including joining ones, whose ordinal is `first` or higher."""
    status = subprocess.run([*DYNAMO, "--json", "status"], stdout=subprocess.PIPE, text=True)
    if status.returncode:
        sys.exit(
            f"cannot list the members: {status.stdout}if the pods run without TLS, set tls.mode to "
            "optional or disabled; if they are down, skip the hooks to upgrade anyway"
        )
    pattern = re.compile(rf"{re.escape(stateful_set)}-(\d+)")
    pods = filter(None, map(pattern.fullmatch, json.loads(status.stdout)["nodes"]))
    return [pod[0] for pod in pods if int(pod[1]) >= first]


def run(*arguments: str) -> None:
    """Run a `dynamo` command and exit if it fails."""
    if status := subprocess.run([*DYNAMO, *arguments]).returncode:
        sys.exit(status)


def check(stateful_set: str, replicas: int) -> None:
    """Exit unless each pod that remains can be stopped. A preStop hook can only delay that."""
    if surplus := find_members(stateful_set, replicas):
        run("transfers", "--wait")  # An earlier attempt to scale down may still be moving data.
    for pod in find_members(stateful_set, 0):
        command = [*DYNAMO, "doctor", "--can-stop", pod, "--wait-s", str(SETTLE_S)]
        if pod not in surplus and subprocess.run(command).returncode not in (SAFE, CAUTION):
            sys.exit(
                f"the upgrade could stop {pod}, which is not safe now; repair the cluster first. "
                "If this upgrade is the repair, set repairRevision to the release's next revision"
            )


def scale_down(stateful_set: str, replicas: int) -> None:
    """Remove the members whose pods are about to be deleted, one at a time."""
    while find_members(stateful_set, replicas):
        run("transfers", "--wait")  # It may be one of these removals, from an earlier attempt.
        if surplus := find_members(stateful_set, replicas):
            run("member", "commit", "leave", surplus[-1], "--wait")


if __name__ == "__main__":
    if any(map(has_address, sys.argv[4:])):
        if os.environ.get("TLS_MODE") == "optional":
            fall_back_to_plaintext()
        {"check": check, "scale-down": scale_down}[sys.argv[1]](sys.argv[2], int(sys.argv[3]))
    else:
        print("the cluster is not installed yet")
