"""Deterministic cluster simulator; see docs/internals/testing.md.

    seed ─▶ configuration (runner.swarm)
         ─▶ scenario ─┬─ cluster:   network, disks and clocks around the real core and engine
                      ├─ faults:    several overlap at any time
                      └─ workloads: clients ─▶ history ─▶ checkers ─▶ Violation

Everything runs in one thread in virtual time, so a seed reproduces its run exactly.
"""
