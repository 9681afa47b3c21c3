"""The pytest plugins and settings that select, order and report the tests."""
