"""Code that runs in a child process of a test."""
