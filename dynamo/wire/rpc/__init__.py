"""A gRPC server for generated servicers. It needs the extra `node`.

`listener` accepts connections and ends TLS. HTTP/2 is then served by libnghttp2 on the process's
own event loop (`nghttp2`), or by grpcio (`grpcio`). Both run handlers through `call`.

See design/clients.md#the-grpc-server and design/clients.md#the-grpcio-fallback.
"""
