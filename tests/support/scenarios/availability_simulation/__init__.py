"""The `availability` scenario of `make sim`: a fault that the cluster tolerates fails no call."""
