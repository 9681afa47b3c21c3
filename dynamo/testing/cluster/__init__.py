"""Simulated time, network, disks and machines around the production node core."""
