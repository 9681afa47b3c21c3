"""A gRPC server on the process's own event loop (decision 087).

libnghttp2, through ngh2, implements HTTP/2. This package maps its streams to generated servicers.
It needs the extra `node`.
"""
