"""An item's record: its siblings and their version vector (Dynamo paper, section 4.4).

    record      the record, a write to it (`apply_write`), and the join of two (`merge`)
    codec       its binary format; `plain`, `overwrite` and `patch` are fast paths
    expiry      the rules of TTLs; `hidden_values` and `touch_hints` protect their extensions
    sessions    read-your-writes and monotonic reads

The version vector itself is `dynamo.model.causal_history`.
"""
