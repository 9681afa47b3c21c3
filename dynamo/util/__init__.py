"""Small I/O-free utilities: timers, rate and concurrency limits, durations and a seeded RNG."""
