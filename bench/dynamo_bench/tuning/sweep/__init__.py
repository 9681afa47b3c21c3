"""Benchmarks a grid of N, R, W, workloads, faults and delays, each point on a fresh cluster.

Each result is one file, so an interrupted sweep resumes with the missing points.
"""
