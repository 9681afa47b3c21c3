"""Replacements for a cluster, an AWS service, a disk, a network or a part of a node."""
