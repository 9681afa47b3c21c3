"""A node that uses several cores. Its first worker runs the others.

See design/membership.md#workers.
"""
