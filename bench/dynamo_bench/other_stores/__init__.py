"""Runs the same load against other stores, through their usual Python clients."""
