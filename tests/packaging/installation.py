"""Virtual environments that hold the built wheel and only what one extra requires.

The required packages are linked from the development environment, which takes no download and
reuses their bytecode. Only those that it lacks are installed.
"""

import shutil
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterable
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
SOURCES = ("dynamo", "node", "client", "bench", "services", "protos")
TIMEOUT_S = 300
INSTALL_TIMEOUT_S = 1800
"""cassandra-driver has no wheel for this Python, and compiles for up to ten minutes."""
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")


def build_and_unpack(directory: Path) -> Path:
    """Build the wheel from a copy without earlier build output; return where it is installed."""
    source, site = directory / "source", directory / "site"
    for name in SOURCES:
        leftovers = shutil.ignore_patterns("__pycache__", "*.egg-info")
        shutil.copytree(ROOT / name, source / name, ignore=leftovers)
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    build = ("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", directory, source)
    subprocess.run([*PIP, *build], check=True, timeout=TIMEOUT_S)
    _install(site, "--no-deps", *directory.glob("*.whl"))
    return site


def resolve(site: Path, extra: str) -> tuple[list[metadata.Distribution], list[str]]:
    """Return the installed packages that an extra requires, and the requirements that remain."""
    (wheel,) = metadata.distributions(path=[str(site)])
    found, missing, seen = {}, [], set()
    pending = [(wheel, ""), (wheel, extra)]
    while pending:
        package, chosen = pending.pop()
        if (package.name, chosen) in seen:
            continue
        seen.add((package.name, chosen))
        for need in map(Requirement, package.requires or ()):
            if need.marker and not need.marker.evaluate({"extra": chosen}):
                continue
            name, need.marker = canonicalize_name(need.name), None
            try:
                needed = wheel if name == wheel.name else metadata.distribution(name)
            except metadata.PackageNotFoundError:
                missing.append(str(need))
                continue
            assert need.specifier.contains(needed.version, prereleases=True), (need, needed.version)
            if needed is not wheel:
                found[name] = needed
            pending += [(needed, each) for each in ("", *need.extras)]
    return list(found.values()), missing


class Installation:
    """The wheel with one extra, or with none if `extra` is empty."""

    def __init__(self, site: Path, extra: str, directory: Path) -> None:
        self.directory, self._site = directory, site
        home = directory / "venv"
        venv.create(home, symlinks=True)
        self.python = str(home / "bin" / "python")
        packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(home)}))
        found, missing = resolve(site, extra)
        self._packages = packages
        _link(packages, found)
        paths = [str(site)]
        if missing:
            paths.append(str(directory / "downloaded"))
            _install(directory / "downloaded", "--constraint", ROOT / "requirements.lock", *missing)
        (packages / "wheel.pth").write_text(f"import sys; sys.path[:0] = {paths!r}\n")

    def add(self, *names: str) -> None:
        """Add packages of the development environment, without their requirements."""
        _link(self._packages, map(metadata.distribution, names))

    def command(self, script: str, *arguments: str) -> list[str]:
        """Return the command line of a console script, or of `python`, free of the checkout."""
        program = [] if script == "python" else [str(self._site / "bin" / script)]
        return [self.python, "-I", *program, *arguments]

    def run(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(script, *arguments),
            cwd=self.directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def check(self, script: str, *arguments: str) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.run(script, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


def _install(target: Path, *arguments: str | Path) -> None:
    options = ("install", "--no-compile", "--no-warn-conflicts", "--target", target)
    subprocess.run([*PIP, *options, *arguments], check=True, timeout=INSTALL_TIMEOUT_S)


def _link(target: Path, packages: Iterable[metadata.Distribution]) -> None:
    """Link whole folders, except namespace packages such as `google`, which have several owners."""
    for package in packages:
        base = Path(str(package.locate_file("")))
        files = {file.parts for file in package.files or () if file.parts[0] != ".."}
        folders = {parts[:-1] for parts in files if parts[-1] in ("__init__.py", "METADATA")}
        outermost = {
            next((parts[:end] for end in range(1, len(parts)) if parts[:end] in folders), parts)
            for parts in files
            if "__pycache__" not in parts
        }
        for parts in outermost:
            link = target.joinpath(*parts)
            if not link.exists():
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(base.joinpath(*parts))
