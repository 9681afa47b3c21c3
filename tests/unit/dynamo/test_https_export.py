"""Spans go over HTTPS only to a collector that the named CA has certified."""

import os
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest
import requests
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from samples.plain_authority import create_certificate

from dynamo.wire.tracing.export import build_provider


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.exports.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_CONNECT(self):
        """As a proxy, record the request and refuse it."""
        self.server.exports.append(self.path)
        self.send_error(403)


@pytest.fixture
def collector(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        monkeypatch.delenv(name)
    authority = tmp_path / "collector.pem"
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = create_certificate(authority).wrap_socket(server.socket, server_side=True)
        server.exports = []
        monkeypatch.setenv("REQUESTS_CA_BUNDLE", requests.certs.where())
        monkeypatch.setenv("no_proxy", "*")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(authority))
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"https://127.0.0.1:{server.server_port}")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield SimpleNamespace(exports=server.exports, authority=authority, port=server.server_port)
        server.shutdown()
        thread.join()


def export_span(provider):
    provider.get_tracer("test").start_span("work").end()
    provider.force_flush()


@pytest.mark.slow
def test_a_private_ca_is_trusted_until_its_file_is_replaced(collector):
    provider = build_provider({})
    export_span(provider)
    assert len(collector.exports) == 1

    create_certificate(collector.authority)
    export_span(provider)
    provider.shutdown()
    assert len(collector.exports) == 1


@pytest.mark.slow
def test_a_certificate_for_another_host_is_refused(collector, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"https://localhost:{collector.port}")
    provider = build_provider({})
    export_span(provider)
    provider.shutdown()
    assert not collector.exports


@pytest.mark.slow
def test_the_default_cas_are_trusted(collector, monkeypatch):
    for name in ("OTEL_EXPORTER_OTLP_CERTIFICATE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(requests.adapters, "DEFAULT_CA_BUNDLE_PATH", str(collector.authority))
    provider = build_provider({})
    export_span(provider)
    provider.shutdown()
    assert len(collector.exports) == 1


@pytest.mark.slow
def test_a_proxy_may_have_the_private_ca_too(collector, monkeypatch):
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("https_proxy", f"https://127.0.0.1:{collector.port}")
    monkeypatch.delenv("NO_PROXY", raising=False)
    provider = build_provider({})
    export_span(provider)
    provider.shutdown()
    assert set(collector.exports) == {f"127.0.0.1:{collector.port}"}


@pytest.mark.parametrize("signal", ["", "TRACES_"])
def test_a_credential_provider_supplies_the_session(collector, monkeypatch, signal):
    providers = []
    monkeypatch.setenv(f"OTEL_PYTHON_EXPORTER_OTLP_HTTP_{signal}CREDENTIAL_PROVIDER", "mine")
    monkeypatch.setattr(
        trace_exporter,
        "_load_session_from_envvar",
        lambda variable: providers.append(variable) or requests.Session(),
    )
    build_provider({}).shutdown()
    assert providers
