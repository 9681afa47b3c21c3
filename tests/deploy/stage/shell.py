"""Run the guide's commands, and a load beside them."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

DEADLINE_S = 600
SHIMS = """
docker() {
    if [ "$1" = compose ]; then /usr/libexec/docker/cli-plugins/docker-compose "${@:2}"
    else podman "$@"; fi
}
ssh() { nsenter -at "$(head -1 /sys/fs/cgroup/$1/payload/init.scope/cgroup.procs)" "${@:2}"; }
dynamo() {
    ssh n1 env DYNAMO_TLS_CA=/w/repo/certs/ca.crt DYNAMO_TLS_CERT=/w/repo/certs/client.root.crt \\
        /opt/dynamo/bin/dynamo "$@"
}
dynamo-node() {
    podman run --rm --network none --user 0 --volume "$PWD:$PWD" --workdir "$PWD" \\
        localhost/built dynamo-node "$@"
}
"""
"""The programs on an operator's machine."""


def run(script: str, stdin: str = "") -> str:
    """Run a script, and print and return its output. Raises AssertionError if a command fails."""
    print(time.strftime("%X"), "$", script.strip())
    command = ["bash", "-eo", "pipefail", "-c", SHIMS + script]
    done = subprocess.run(
        command, input=stdin, stdout=subprocess.PIPE, text=True, timeout=DEADLINE_S
    )
    print(done.stdout, end="")
    assert done.returncode == 0, f"exit status {done.returncode}: {script}"
    return done.stdout


def wait_until(condition: str) -> None:
    """Repeat a command until it succeeds, for at most DEADLINE_S."""
    run(f"until {condition}; do sleep 2; done 2>/dev/null")


def start(script: str) -> None:
    """Run a script in the background until the sandbox ends."""
    run(f"({script}) >>/tmp/background.log 2>&1 &")


@contextmanager
def under_load(podman_options: str) -> Iterator[None]:
    """Run load.py in a container during the block. Raises AssertionError if it fails."""
    run(
        f"podman run --detach --name load --no-healthcheck {podman_options} "
        "--volume /w/repo/tests/deploy/stage/load.py:/load.py:ro localhost/built python -u /load.py"
    )
    wait_until("podman logs load 2>&1 | grep .")
    yield
    run(f"podman stop --time {DEADLINE_S} load; podman logs load")
    assert run("podman wait load").strip() == "0", "the load failed"
