"""The public functions that read and write `cluster.yml`."""

from dynamo.toolkit.cluster_file.parser import load, parse
from dynamo.toolkit.cluster_file.yaml_tree import ConfigFileError
from dynamo_node.config.renderer import render

__all__ = ["ConfigFileError", "load", "parse", "render"]
