"""Client processes of a chaos run, their journals and latency statistics."""
