"""What regions cost without faults: latency, WAN traffic, lag, and the rate of catching up."""
