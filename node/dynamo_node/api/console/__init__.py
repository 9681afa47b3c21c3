"""The web console at /console (docs/operate/monitoring.md, design/security.md#the-console).

`app` routes a request, `access` admits it, `data` queries the members as a client would, and
`views` turns the result into HTML in a worker thread. The console never changes the cluster.
"""
