"""Recommends N, R and W from requirements and either a sweep or the PBS model."""
