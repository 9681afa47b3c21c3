"""With DYNAMO_COMPILE=1, compile the hot modules with mypyc.

    DYNAMO_COMPILE=1 pip install '.[node]'

Extensions go only into wheels. Beside the source they would shadow later edits.

See design/performance.md#the-compiled-core.
"""

import os
import sys
import sysconfig
import tomllib
from pathlib import Path

from setuptools import setup

HOT_MODULES = [
    "client/dynamo_client/_cluster/admission.py",
    "client/dynamo_client/_cluster/attempt.py",
    "client/dynamo_client/_cluster/budget.py",
    "client/dynamo_client/_cluster/calls.py",
    "client/dynamo_client/_cluster/clock.py",
    "client/dynamo_client/_cluster/hedging.py",
    "client/dynamo_client/_cluster/peer.py",
    "client/dynamo_client/_cluster/router.py",
    "client/dynamo_client/_requests/arguments.py",
    "client/dynamo_client/_requests/base.py",
    "client/dynamo_client/_requests/batch/coordinators.py",
    "client/dynamo_client/_requests/batch/formats.py",
    "client/dynamo_client/_requests/batch/grouped_puts.py",
    "client/dynamo_client/_requests/batch/items.py",
    "client/dynamo_client/_requests/batch/operations.py",
    "client/dynamo_client/_requests/batch/scattered_read.py",
    "client/dynamo_client/_requests/batch/strong_puts.py",
    "client/dynamo_client/_requests/batch/sub_batch.py",
    "client/dynamo_client/_requests/coalescer.py",
    "client/dynamo_client/_requests/coordinated.py",
    "client/dynamo_client/_requests/first_round.py",
    "client/dynamo_client/_requests/get.py",
    "client/dynamo_client/_requests/get_fallbacks.py",
    "client/dynamo_client/_requests/grouped_read.py",
    "client/dynamo_client/_requests/handles.py",
    "client/dynamo_client/_requests/local_reads.py",
    "client/dynamo_client/_requests/operations.py",
    "client/dynamo_client/_requests/partial_decode.py",
    "client/dynamo_client/_requests/put.py",
    "client/dynamo_client/_requests/put_retries.py",
    "client/dynamo_client/_requests/quorum_read.py",
    "client/dynamo_client/_requests/read_results.py",
    "client/dynamo_client/_requests/register_read.py",
    "client/dynamo_client/_requests/ttl.py",
    "client/dynamo_client/_requests/unrepeatable.py",
    "client/dynamo_client/_runtime/blocking_request.py",
    "client/dynamo_client/_runtime/dispatcher.py",
    "dynamo/codecs/keys.py",
    "dynamo/codecs/values.py",
    "dynamo/coordination/admission.py",
    "dynamo/coordination/batch.py",
    "dynamo/coordination/contention.py",
    "dynamo/coordination/forwarding.py",
    "dynamo/coordination/hot_keys.py",
    "dynamo/coordination/identity.py",
    "dynamo/coordination/item_requests.py",
    "dynamo/coordination/load_meter.py",
    "dynamo/coordination/peers.py",
    "dynamo/coordination/reads/freshness.py",
    "dynamo/coordination/reads/further_reads.py",
    "dynamo/coordination/reads/get.py",
    "dynamo/coordination/reads/grouped.py",
    "dynamo/coordination/reads/pages.py",
    "dynamo/coordination/reads/pending_get.py",
    "dynamo/coordination/reads/quorum_read.py",
    "dynamo/coordination/reads/sloppy_read.py",
    "dynamo/coordination/state.py",
    "dynamo/coordination/write_visibility.py",
    "dynamo/coordination/writes/building/crdt.py",
    "dynamo/coordination/writes/building/fast_paths.py",
    "dynamo/coordination/writes/building/future_stamps.py",
    "dynamo/coordination/writes/building/limits.py",
    "dynamo/coordination/writes/building/loading.py",
    "dynamo/coordination/writes/building/plain.py",
    "dynamo/coordination/writes/building/repeats.py",
    "dynamo/coordination/writes/building/ttl.py",
    "dynamo/coordination/writes/building/write.py",
    "dynamo/coordination/writes/extra_hints.py",
    "dynamo/coordination/writes/fallbacks.py",
    "dynamo/coordination/writes/follow_up.py",
    "dynamo/coordination/writes/grouped.py",
    "dynamo/coordination/writes/pending_put.py",
    "dynamo/coordination/writes/put.py",
    "dynamo/coordination/writes/put_checks.py",
    "dynamo/coordination/writes/record_builder.py",
    "dynamo/coordination/writes/record_cache.py",
    "dynamo/coordination/writes/sloppy.py",
    "dynamo/coordination/writes/write_window.py",
    "dynamo/due/queue.py",
    "dynamo/kernel/kernel.py",
    "dynamo/kernel/node_core.py",
    "dynamo/kernel/replica_service.py",
    "dynamo/kernel/requests.py",
    "dynamo/kernel/responses.py",
    "dynamo/kernel/scheduler.py",
    "dynamo/merkle/forest.py",
    "dynamo/merkle/sketch.py",
    "dynamo/merkle/tree.py",
    "dynamo/messages/factories.py",
    "dynamo/messages/registry.py",
    "dynamo/messages/validation.py",
    "dynamo/metrics.py",
    "dynamo/model/causal_history.py",
    "dynamo/model/hlc.py",
    "dynamo/model/keys.py",
    "dynamo/operations/refusals.py",
    "dynamo/operations/retries.py",
    "dynamo/records/codec.py",
    "dynamo/records/expiry.py",
    "dynamo/records/fingerprint.py",
    "dynamo/records/idempotency.py",
    "dynamo/records/overwrite.py",
    "dynamo/records/patch.py",
    "dynamo/records/record.py",
    "dynamo/repair/anti_entropy/register_trees.py",
    "dynamo/repair/anti_entropy/trees.py",
    "dynamo/repair/gc/due_times.py",
    "dynamo/replica/range_reader.py",
    "dynamo/replica/replica.py",
    "dynamo/ring/hashing.py",
    "dynamo/ring/joint.py",
    "dynamo/ring/quorums.py",
    "dynamo/ring/ring.py",
    "dynamo/security/shortcuts.py",
    "dynamo/storage/checksum.py",
    "dynamo/storage/engine.py",
    "dynamo/storage/memory/key_index.py",
    "dynamo/storage/memory/layers.py",
    "dynamo/storage/memory/memtable.py",
    "dynamo/storage/memory/read_cache.py",
    "dynamo/storage/table/heap.py",
    "dynamo/storage/table/lmdb_table.py",
    "dynamo/storage/values.py",
    "dynamo/storage/wal/segment.py",
    "dynamo/strong/acceptor.py",
    "dynamo/strong/acceptor_store.py",
    "dynamo/strong/ballot_round.py",
    "dynamo/strong/direct_reads.py",
    "dynamo/strong/increments.py",
    "dynamo/strong/integers.py",
    "dynamo/strong/outbox.py",
    "dynamo/strong/page_votes.py",
    "dynamo/strong/promises.py",
    "dynamo/strong/proposers.py",
    "dynamo/strong/receipts.py",
    "dynamo/strong/register.py",
    "dynamo/strong/requests.py",
    "dynamo/strong/service.py",
    "dynamo/transactions/dynamodb/stored_items.py",
    "dynamo/transactions/dynamodb/values/comparison.py",
    "dynamo/transactions/dynamodb/values/numbers.py",
    "dynamo/transactions/dynamodb/values/size.py",
    "dynamo/transactions/dynamodb/values/validation.py",
    "dynamo/transactions/engine/edits.py",
    "dynamo/transactions/engine/ranges.py",
    "dynamo/util/timers.py",
    "dynamo/util/tuples.py",
    "dynamo/wire/frames.py",
    "dynamo/wire/link.py",
    "dynamo/wire/sender.py",
    "dynamo/wire/transit_time.py",
    "node/dynamo_node/runtime/node.py",
    "node/dynamo_node/runtime/storage_driver.py",
    "services/dynamo_ddb/expressions/placeholders.py",
    "services/dynamo_ddb/expressions/request.py",
    "services/dynamo_ddb/http/messages.py",
    "services/dynamo_ddb/operations/pages.py",
    "services/dynamo_ddb/shapes/model.py",
]
"""The modules on the path of a put or a get, in the store and in the DynamoDB gateway."""

COMPILER = "mypy==2.5.0"


def patch_runtime(original: Path, directory: Path) -> None:
    """Write a file of mypyc's runtime in which `await` forwards exceptions as Python does.

    mypyc calls `throw(type, value, traceback)`, which is deprecated and warns. Where warnings are
    errors, that warning would replace every cancellation.
    """
    source = (original / "misc_ops.c").read_text("utf-8")
    deprecated = "(_m, type, value, traceback, NULL)"
    if source.count(deprecated) != 1:
        sys.exit(f"mypyc's runtime has changed; build with {COMPILER}, or update patch_runtime")
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "misc_ops.c").write_text(source.replace(deprecated, "(_m, value, NULL)"), "utf-8")


if os.environ.get("DYNAMO_COMPILE") != "1":
    setup()
elif "egg_info" in sys.argv or "dist_info" in sys.argv:
    # mypyc type-checks our imports, so they are build requirements too.
    project = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]
    extras = project["optional-dependencies"]
    imported = [*project["dependencies"], *extras["embedded"], *extras["node"], *extras["dynamodb"]]
    imported = [each for each in imported if not each.startswith(project["name"])]
    setup(setup_requires=[COMPILER, *imported])
else:
    from mypyc.build import include_dir, mypycify

    # To look for warnings in generated code takes the compiler two minutes.
    variables = sysconfig.get_config_vars()
    variables["CFLAGS"] = variables["CFLAGS"].replace("-Wall", "")
    if sys.platform == "linux":  # else no function of a shared library is inlined in another
        variables["CFLAGS"] += " -fno-semantic-interposition"
    level = os.environ.get("DYNAMO_OPTIMIZE", "3")  # 0: compiled in a fifth of the time, for tests
    base = f"build/{level}"  # each its own, so that two may be built at a time
    arguments = ["--follow-imports=silent", *HOT_MODULES]  # the others may lack their type stubs
    modules = mypycify(arguments, opt_level=level, debug_level="0", target_dir=base)
    patch_runtime(Path(include_dir()), Path(base, "runtime"))
    for module in modules:
        module.include_dirs.insert(0, f"{base}/runtime")
    setup(ext_modules=modules, options={"build": {"build_base": base}})
