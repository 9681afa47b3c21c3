"""The steps of `.ci/deploy`. They run in its sandbox, which has only the standard library."""
