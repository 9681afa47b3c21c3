"""Event loops, timeouts and interrupts that do not depend on the machine's speed."""
