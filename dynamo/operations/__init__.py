"""Retry policies and multi-request operations, shared by the Python client and the node's API.

The operations await only the callbacks and the `Scheduler` that they are given. If those block
instead of suspending, `coroutine.send(None)` runs an operation without an event loop.
"""
