"""Keeps the Merkle trees up to date, and records when they last matched a co-owner's.

The comparison and the repair are in `dynamo.repair.passes`.
"""
