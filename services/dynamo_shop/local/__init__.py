"""`dynamo-shop up`: a whole shop on this machine, each part a process of its own."""
