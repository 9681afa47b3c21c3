"""Seeded simulations and exhaustive searches, each with its workload and its checks."""
