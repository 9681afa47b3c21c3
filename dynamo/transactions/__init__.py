"""Transactional tables: multi-item transactions, secondary indexes and a change log.

    table_model/  these tables as the CLI and the console present them
    service/      the nodes' service for gRPC callers and restricted users
    upkeep/       table changes, backfills and sweeps
    engine/       the protocols, on the narrow interface `storage.port.Store`
    dynamodb/     the rules for the tables and items of the DynamoDB API
    storage/      that interface and the stored formats

Any process that runs the protocols may stop at any step: others finish or undo its work.

See design/transactions.md#commit.
"""
