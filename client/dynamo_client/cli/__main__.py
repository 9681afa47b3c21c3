"""`python -m dynamo_client.cli`, the same as `dynamo`."""

from dynamo.toolkit.process.gc_tuning import reduce_gc_work
from dynamo.toolkit.terminal.encoding import configure_output
from dynamo_client.cli import main

reduce_gc_work()
configure_output()
main()
