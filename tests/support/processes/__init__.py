"""Start and control real processes: nodes, gateways, web servers and earlier releases."""
