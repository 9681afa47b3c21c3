"""Reads, touches and writes on both sides of cut links, checked against what was acknowledged."""
