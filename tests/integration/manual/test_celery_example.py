"""docs/examples/celery in prefork workers, with a directory as the broker."""

import shutil
import sys
from pathlib import Path

import pytest
from processes.cluster_process import Program, until

from dynamo_client import sync
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.integration]

EXAMPLE = Path(__file__).parents[3] / "docs/examples/celery/tasks.py"
WORKER = """
from celery.signals import task_postrun
from tasks import app, build_report, count_sale, state

app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_prefetch_multiplier = 100
task_postrun.connect(lambda **_: state.increment("finished"), weak=False)
state["finished"] = 0  # the workers inherit an open connection
for delivery in range(20):
    count_sale.delay(str(delivery // 2), 3)
build_report.apply_async(("long", 1_000_000), soft_time_limit=0.2)
options = "--concurrency=2 --max-tasks-per-child=8 --without-mingle --without-gossip"
app.worker_main(["worker", "--pool=prefork", *options.split()])
"""


async def test_forked_workers_count_each_order_once_and_obey_a_time_limit(tmp_path):
    shutil.copy(EXAMPLE, tmp_path)
    (tmp_path / "queue").mkdir()
    with ThreadedCluster(nodes=1) as cluster, sync.connect(cluster.seeds) as db:
        url, state = f"dynamo://{cluster.seeds}?timeout_ms=20000", db.mapping("jobs")
        variables = f"DYNAMO_URL={url}", "CELERY_BROKER_URL=filesystem://"
        worker = Program("env", *variables, sys.executable, "-c", WORKER, cwd=tmp_path)
        try:
            await until(
                lambda: state.get("finished") == 21 or worker.status is not None, "tasks end", 120
            )
        finally:
            await worker.stop(20)
            print(worker.all_output())
        assert (state["units sold"], state["report:long"]) == (30, "timed out")
