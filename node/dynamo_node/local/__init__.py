"""Clusters on one machine: `dynamo-node up` and `LocalCluster`."""
