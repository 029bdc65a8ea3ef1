"""Compares the library's public names and signatures with interface.txt, so that each change is a visible decision.

The flag --rewrite-interface updates the record. A line that is changed or removed there can break programs, and then
needs an upgrade step in the changelog. So can a new member of `Stateful` or `Stored`: a subclass may have its name.
"""

import inspect
import os
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any

import limpet
import limpet.testing
import pytest

RECORD = Path(__file__).with_name("interface.txt")
# Programs get the instances of these classes from the library, so their constructors aren't public.
CREATED_BY_LIBRARY = ("Call", "CurrentCall", "FakeTimer", "Updates", "Worker", "WorkerProcess")
PROTOCOLS = ("__iter__", "__next__", "__aiter__", "__anext__", "__enter__", "__exit__", "__aenter__", "__aexit__")


def public_names() -> Iterator[tuple[str, str, Signature | None]]:
    """Yields the kind, the path and the signature of each public name."""
    for module in (limpet, limpet.blocking, limpet.testing):
        for name in module.__all__:
            path, value = f"{module.__name__}.{name}", getattr(module, name)
            if not inspect.isclass(value):
                yield describe(path, value)
                continue
            yield "exception" if issubclass(value, Exception) else "class", path, None
            if inspect.isfunction(value.__init__) and name not in CREATED_BY_LIBRARY:
                yield describe(f"{path}.__init__", value.__init__)
            for member in inspect.get_annotations(value):  # dir lacks attributes that have no default
                if value is limpet.Stateful and not member.startswith("_") and not hasattr(value, member):
                    yield "attribute", f"{path}.{member}", None
            for member in dir(value):
                if member in PROTOCOLS:  # only Python calls these methods
                    yield "attribute", f"{path}.{member}", None
                elif not member.startswith("_") and not hasattr(Exception, member):
                    yield describe(f"{path}.{member}", inspect.getattr_static(value, member))


def describe(path: str, value: Any) -> tuple[str, str, Signature | None]:
    if not inspect.isfunction(value):
        return "attribute", path, None
    parameters = [p.replace(annotation=Parameter.empty) for p in inspect.signature(value).parameters.values()]
    parameters = [p.replace(default=...) if has_private_default(p) else p for p in parameters]
    return "async" if inspect.iscoroutinefunction(value) else "def", path, Signature(parameters)


def has_private_default(parameter: Parameter) -> bool:
    """A default that prints as <...> is a private marker, whose text can contain an address."""
    return parameter.default is not Parameter.empty and repr(parameter.default).startswith("<")


def test_record_has_the_public_names_and_signatures(pytestconfig: pytest.Config) -> None:
    lines = [f"{kind} {path} {signature or ''}".strip() for kind, path, signature in public_names()]
    if pytestconfig.getoption("rewrite_interface"):
        RECORD.write_text("".join(f"{line}\n" for line in lines))
    assert lines == RECORD.read_text().splitlines(), "if the change is intended, run this test with --rewrite-interface"


@pytest.mark.parametrize(("flags", "nodes"), [([], 1), *(([f"--limpet-nodes={n}"], n) for n in (1, 3, 5))])
def test_plugin_keeps_its_option_and_fixture(tmp_path: Path, flags: list[str], nodes: int) -> None:
    """Loads the plugin from the entry point of the package. With --setup-plan, pytest starts no cluster."""
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"]["limpet"] == "pytest_limpet"  # users name it in pytest_plugins
    (tmp_path / "conftest.py").write_text("def pytest_configure(config): print('nodes', config.option.limpet_nodes)")
    (tmp_path / "test_user.py").write_text("def test_user(limpet_cluster): pass")
    command = [sys.executable, "-m", "pytest", "-p", "pytest_limpet", "--setup-plan", *flags]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.check_output(command, cwd=tmp_path, env=env, text=True)
    assert f"nodes {nodes}\n" in output
    assert "SETUP    S limpet_cluster" in output  # S is the scope of a session
