"""Merkle tree comparison and repair between the owners of a partition."""
