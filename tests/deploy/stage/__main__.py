"""Run one step, after removing what an earlier one left."""

import os
import sys

from stage import compose, systemd
from stage.shell import run

if "DYNAMO_DEPLOY_SANDBOX" not in os.environ:
    sys.exit("this deletes all of podman's containers and volumes; run it through .ci/deploy")
run("podman rm --all --force --time 0; podman system prune --force --volumes")
run("podman run --rm --network none localhost/built dynamo-node --version")
{"compose": compose.run_plain, "secure": compose.run_secured, "systemd": systemd.run_units}[
    sys.argv[1]
]()
