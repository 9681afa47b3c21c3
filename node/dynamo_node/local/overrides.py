"""The settings of a configuration file that the data directory of `dynamo-node up` overrides."""

import os
import shlex
from dataclasses import replace
from pathlib import Path

from dynamo.config import ClusterConfig
from dynamo_node.config.loader import load
from dynamo_node.local.cluster_directory import can_grow


def fit_to_directory(
    config: ClusterConfig, file: Path, data: Path, *, grows: bool
) -> tuple[ClusterConfig, list[str]]:
    """Return what can start on `data`, and each setting left out with the way to apply it."""
    overridden = [
        f"nodes.{node.name}.data: `up` uses {data / node.name}; choose its parent with --data"
        for node in config.nodes
        if Path(node.data).resolve() not in {Path(at, node.name).resolve() for at in (data, "data")}
    ]
    if not os.path.isfile(data / "cluster.yml"):
        return config, overridden
    saved = load(data / "cluster.yml")
    if can_grow(saved, config) and not grows:
        names = {node.name for node in saved.nodes}
        paths = ", ".join(f"nodes.{node.name}" for node in config.nodes if node.name not in names)
        command = shlex.join(["dynamo-node", "up", "--config", str(file), "--data", str(data)])
        overridden.append(f"{paths}: stop the cluster, and run `{command} --grow`")
        nodes = tuple(node for node in config.nodes if node.name in names)
        # If the tables need the new nodes, the directory refuses the file and names --grow.
        if all(table.n <= len(nodes) for table in config.tables):
            config = replace(config, nodes=nodes)
    if saved.partitions != config.partitions:
        remedy = "restore a backup into a cluster with another --data"
        overridden.append(f"cluster.partitions: the data has {saved.partitions}; {remedy}")
        config = replace(config, partitions=saved.partitions)
    return config, overridden
