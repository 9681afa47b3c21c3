"""Fault injection: one module per fault domain, and the scheduler."""
