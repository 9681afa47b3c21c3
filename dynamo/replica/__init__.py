"""An owner's side of requests. It answers from its own store, and asks no other node.

replica         merges writes into the local records, and serves gets and partition scans
range_reader    serves the pages of queries and scans
change_reader   serves change streams
"""
