"""Delivers the first attempt of a request after its retry and a conflicting call."""
