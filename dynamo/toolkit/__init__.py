"""What the commands and servers share, and what is not part of the store's protocol.

cluster_file/  parses cluster.yml, and compares it with a cluster
health/        collects the members' reports and diagnoses the cluster
inputs/        reads the files that users give to the commands
process/       child processes, signals, ports and files
staleness/     the model that predicts a quorum's latency and stale reads
terminal/      the commands' output and help; makes stored text safe to print
"""
