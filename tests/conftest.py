"""Settings shared by all tests."""

import gc
import os

import pytest
import structlog
import typer.testing
from hypothesis import HealthCheck, settings
from plugins.example_counts import scale_examples

pytest_plugins = [
    "plugins.forbidden_skips",
    "plugins.rotation",
    "plugins.stage_report",
    "plugins.stages",
    "plugins.stolen_tests",
]

pytest.register_assert_rewrite(
    "engine_history",
    "clusters.gc_cluster",
    "clusters.ledger_cluster",
    "clusters.recording_cluster",
    "clusters.strong_registers",
)

# Hypothesis's time limits would measure the machine's load rather than the code.
_loaded = settings()
settings.register_profile(
    "untimed",
    parent=_loaded,
    max_examples=scale_examples(100),
    deadline=None,
    suppress_health_check=[*_loaded.suppress_health_check, HealthCheck.too_slow],
)
settings.load_profile("untimed")

# The shell may be set up for a real cluster, and `connect` would apply that to every test.
_CREDENTIALS = ("DYNAMO_SEEDS", "DYNAMO_TLS_", "DYNAMO_ACCESS_", "DYNAMO_STRIPE_", "AWS_")
for _name in [name for name in os.environ if name.startswith(_CREDENTIALS)]:
    del os.environ[_name]

# By default an AWS SDK asks the instance metadata service for keys, and calls the real services.
os.environ |= {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ENDPOINT_URL": "http://127.0.0.1:9",
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": "dummy",
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}

# Idle BLAS and OpenMP threads spin, here and in every process that a test starts.
for _name in ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS"):
    os.environ.setdefault(_name, "1")

gc.set_threshold(20_000)


@pytest.fixture(scope="module", autouse=True)
def default_logging():
    """Keep one module's log settings from hiding the entries that a later one expects.

    LocalCluster raises the level, and a cached logger would ignore all later settings.
    """
    configure = structlog.configure

    def configure_uncached(**settings):
        configure(**settings | {"cache_logger_on_first_use": False})

    structlog.reset_defaults()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(structlog, "configure", configure_uncached)
        yield


@pytest.fixture(scope="session", autouse=True)
def cached_commands():
    """`CliRunner` would build all of an application's commands for each call."""
    commands = {}

    def build_once(app):
        key = app, repr(app.info.context_settings)
        if key not in commands:
            commands[key] = typer.main.get_command(app)
        return commands[key]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.testing, "_get_command", build_once)
        yield


@pytest.fixture(scope="module", params=["ngh2", "grpcio"])
def grpc_library(request):
    """Run a module's tests on each gRPC server, in this process and in those that it starts."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DYNAMO_GRPC_SERVER", request.param)
        yield request.param


def pytest_collection_finish():
    """Keep the collected tests out of full GC passes, which stall in-process clusters."""
    gc.collect()
    gc.freeze()
