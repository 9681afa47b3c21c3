"""Exports that a package imports on first use (PEP 562), to keep `import dynamo_client` cheap."""

import sys
from collections.abc import Mapping
from importlib import import_module
from importlib.util import find_spec


def export_lazily(package: str, names_by_module: Mapping[str, str]) -> None:
    """Let `package` export the space-separated names of each module.

    The package must also import them under `if TYPE_CHECKING`. Type checkers then see each name,
    and, since they see no `__getattr__`, still report a misspelled one.
    """
    namespace = vars(sys.modules[package])
    modules = {name: module for module, names in names_by_module.items() for name in names.split()}

    def look_up(name: str) -> object:
        if name in modules:
            namespace[name] = getattr(import_module(modules[name]), name)
            return namespace[name]
        # Releases imported their submodules, so programs may say `dynamo_client.documents.Map`.
        if "__path__" in namespace and name.isidentifier() and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    namespace.update(__getattr__=look_up, __dir__=lambda: sorted({*namespace, *modules}))
