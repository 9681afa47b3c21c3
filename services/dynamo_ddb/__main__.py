"""`python -m dynamo_ddb`, the same as `dynamo-ddb`."""

from dynamo_ddb.cli import main

main()
