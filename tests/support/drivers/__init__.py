"""Clients, workloads and checks that use the product through one of its interfaces."""
