"""Small I/O-free utilities: timers, durations, clock skew and a seeded RNG."""
