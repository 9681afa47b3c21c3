"""What pyproject.toml cannot say: with DYNAMO_COMPILE=1 the core's hot modules become machine code.

    DYNAMO_COMPILE=1 pip install '.[node]'

The source is the same either way (mypyc compiles plain typed Python; decision 007 has the figures),
and the pure form needs no C compiler. A compiled core lives only in wheels and what is installed
from them, never beside the source, where it would go on shadowing a file that was edited.
"""

import os
import sys
import sysconfig
import tomllib
from pathlib import Path

from setuptools import setup

HOT_MODULES = [
    *(
        "dynamo/history.py",
        "dynamo/hlc.py",
        "dynamo/kernel.py",
        "dynamo/keys.py",
        "dynamo/tuples.py",
    ),
    *("dynamo/kernel_requests.py", "dynamo/coordination/hottest.py"),
    *(
        "dynamo/messages.py",
        "dynamo/messages_batches.py",
        "dynamo/messages_checks.py",
        "dynamo/messages_made.py",
        "dynamo/meters.py",
        "dynamo/timers.py",
        "dynamo/answers.py",
    ),
    *("dynamo/coordination/batches.py", "dynamo/coordination/grouped.py"),
    *("dynamo/coordination/composing.py", "dynamo/coordination/decisions.py"),
    *("dynamo/coordination/forwards.py", "dynamo/coordination/gate.py"),
    *("dynamo/coordination/gets.py", "dynamo/coordination/identity.py"),
    *("dynamo/coordination/outcomes.py", "dynamo/coordination/peers.py"),
    *("dynamo/coordination/puts.py", "dynamo/coordination/reading.py"),
    *("dynamo/coordination/recent.py", "dynamo/coordination/repairs.py"),
    *("dynamo/coordination/scope.py", "dynamo/coordination/stand_ins.py"),
    *("dynamo/replica/replica.py", "dynamo/repair/trees.py", "dynamo/brain.py"),
    *("dynamo/storage/engine.py", "dynamo/storage/lmdb_table.py", "dynamo/storage/sealing.py"),
    *("dynamo/storage/segment.py", "dynamo/wire/ages.py", "dynamo/wire/link.py"),
    *("dynamo/wire/sender.py", "node/dynamo_node/node.py", "node/dynamo_node/storing.py"),
    *("dynamo/merkle/tree.py", "dynamo/siblings/fingerprint.py"),
    *("dynamo/ring/hashing.py", "dynamo/ring/joint.py", "dynamo/ring/ring.py"),
    *("dynamo/siblings/codec.py", "dynamo/siblings/record.py", "dynamo/siblings/overwrite.py"),
    *("dynamo/siblings/ends.py", "dynamo/siblings/expiry.py", "dynamo/siblings/patch.py"),
    *(
        "dynamo/storage/key_index.py",
        "dynamo/storage/layers.py",
        "dynamo/storage/recent_writes.py",
        "dynamo/wire/frames.py",
    ),
    *("client/dynamo_client/budget.py", "client/dynamo_client/glance.py"),
    *("client/dynamo_client/hedging.py", "client/dynamo_client/peer.py"),
    *("client/dynamo_client/reading.py", "client/dynamo_client/calls.py"),
    *("client/dynamo_client/router.py", "client/dynamo_client/operations.py"),
    *("client/dynamo_client/attempts.py", "client/dynamo_client/clock.py"),
    *("client/dynamo_client/coordinated.py", "client/dynamo_client/batches.py"),
    *("client/dynamo_client/portions.py", "client/dynamo_client/arguments.py"),
    *("client/dynamo_client/lives.py", "client/dynamo_client/batch_items.py"),
    "client/dynamo_client/codecs.py",
]
"""What a put or a get runs through in a node or a client, and no more: the rest gains nothing."""

COMPILER = "mypy==2.4.1"

if os.environ.get("DYNAMO_COMPILE") != "1":
    setup()
elif "egg_info" in sys.argv or "dist_info" in sys.argv:
    # The installer asks what it must fetch before it builds; the compiler reads what we import.
    project = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]
    imported = [*project["dependencies"], *project["optional-dependencies"]["node"]]
    setup(setup_requires=[COMPILER, *imported])
else:
    from mypyc.build import mypycify

    # To look for warnings in generated code takes the compiler two minutes.
    variables = sysconfig.get_config_vars()
    variables["CFLAGS"] = variables["CFLAGS"].replace("-Wall", "")
    if sys.platform == "linux":  # else no function of a shared library is inlined in another
        variables["CFLAGS"] += " -fno-semantic-interposition"
    level = os.environ.get("DYNAMO_OPTIMIZE", "3")  # 0: compiled in a fifth of the time, for tests
    base = f"build/{level}"  # each its own, so that two may be built at a time
    arguments = ["--follow-imports=silent", *HOT_MODULES]  # the others may lack their type stubs
    modules = mypycify(arguments, opt_level=level, debug_level="0", target_dir=base)
    setup(ext_modules=modules, options={"build": {"build_base": base}})
