"""The data structures of anti-entropy (Dynamo paper, section 4.7).

    tree     one partition's Merkle tree
    forest   all trees of a store, which are saved with it
    sketch   computes the keys of a few items that differ between two trees

`dynamo.repair.anti_entropy` keeps the trees up to date, and `dynamo.repair.passes` compares them.
"""
