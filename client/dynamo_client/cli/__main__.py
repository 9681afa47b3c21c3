"""`python -m dynamo_client.cli`, the same as `dynamo`."""

from dynamo_client.cli import main

main()
