"""Run a module with a shifted wall clock: `python shifted_clock.py OFFSET_S MODULE ARGS...`.

Nodes and shop services read the wall clock with `time.time_ns`. `time.time` is left alone because
gRPC compares deadlines computed from it with the system clock.
"""

import runpy
import sys
import time

if __name__ == "__main__":
    offset_ns, system_time_ns = int(sys.argv[1]) * 10**9, time.time_ns
    time.time_ns = lambda: system_time_ns() + offset_ns
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__")
