"""A cluster of real processes whose nodes have several workers."""

import urllib.error
import urllib.request
from dataclasses import replace

from dynamo.config import builtin
from dynamo_node.config.renderer import render
from processes.cluster_process import ClusterProcess

PORT_STEP = 3


class WorkerCluster(ClusterProcess):
    """Three nodes, whose `workers` apply at the next `start`."""

    def __init__(self, data, workers, *options, partitions=32):
        super().__init__(data, 3 * PORT_STEP, *options)
        self.workers, self._partitions = workers, partitions

    @property
    def seeds(self):
        return ",".join(f"127.0.0.1:{self.port + at * PORT_STEP}" for at in range(3))

    def read_worker_pid(self, node, index):
        file = self.data / node / f"worker-{index}" / "node.pid"
        return int(file.read_text()) if file.exists() else 0

    def fetch(self, path):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port + 200}{path}") as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, ""

    def _cluster_options(self):
        config = builtin(3, str(self.data), self.port)
        nodes = tuple(
            replace(node, port=self.port + at * PORT_STEP, workers=self.workers[at])
            for at, node in enumerate(config.nodes)
        )
        file = self.data.with_name("workers.yml")
        file.write_text(render(replace(config, nodes=nodes, partitions=self._partitions)))
        return ("--config", str(file))
