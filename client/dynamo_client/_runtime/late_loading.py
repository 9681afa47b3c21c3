"""Keeps the client's lazy imports safe at a fork and after the main thread has ended."""

# This module cannot be imported once the main thread has ended, and a thread may connect later.
import concurrent.futures.thread  # noqa: F401

# Its fork hooks come in pairs, so it must not be imported between the two.
import logging  # noqa: F401
import os
from importlib import import_module


def load_before_fork(*modules: str) -> None:
    """Import the modules before each fork, or wait for the thread that is importing them.

    A child would wait forever for a module that another thread of its parent had begun to import.
    """

    def load() -> None:
        for module in modules:
            import_module(module)

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=load)
