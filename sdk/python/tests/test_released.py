"""Compares the library with the records of releases in the folder `released`. Never change a record.

A record has a line for each public name: its kind, its path, and for a function its signature. It contains no private
names. `python -m tests.test_released` prints the record of the present library. A record can't contain the attributes
of instances, or any behaviour: the programs in `test_released_VERSION.py` use those.
"""

import inspect
import os
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from inspect import Parameter, Signature
from pathlib import Path
from typing import Any

import limpet
import limpet.testing
import pytest

RECORDS = sorted(Path(__file__).with_name("released").glob("*.txt"))
# Programs get the instances of these classes from the library, so their constructors aren't public.
CREATED_BY_LIBRARY = ("Call", "CurrentCall", "FakeTimer", "Updates", "Worker", "WorkerProcess")
PROTOCOLS = ("__iter__", "__next__", "__aiter__", "__anext__", "__enter__", "__exit__", "__aenter__", "__aexit__")
POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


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
    """A default that prints as <...> is a private marker, which parse_signature couldn't read."""
    return parameter.default is not Parameter.empty and repr(parameter.default).startswith("<")


def parse_signature(text: str) -> Signature:
    """Parses a signature such as "(a, *, b=1)"."""
    function: Callable[..., None] = eval(f"lambda {text[1:-1]}: None")
    return inspect.signature(function)


def find_breaks(released: Signature, now: Signature) -> list[str]:
    """Returns the parameters for which a call of the released function fails now, or has another meaning."""
    breaks, matched = [], set()
    by_position = dict(enumerate(p for p in now.parameters.values() if p.kind in POSITIONAL))
    for position, old in enumerate(released.parameters.values()):
        if old.kind in VARIADIC:
            new = next((p for p in now.parameters.values() if p.kind == old.kind), None)
        else:
            new = by_position.get(position) if old.kind in POSITIONAL else now.parameters.get(old.name)
        if new is None:
            breaks.append(f"{old.name} is gone")
            continue
        matched.add(new.name)
        is_named = old.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
        if is_named and (new.name != old.name or new.kind not in (old.kind, Parameter.POSITIONAL_OR_KEYWORD)):
            breaks.append(f"{old.name} has another name or position")
        elif old.default is not Parameter.empty and repr(new.default) != repr(old.default):
            breaks.append(f"{old.name} has another default")
    added = [p for p in now.parameters.values() if p.name not in matched and p.kind not in VARIADIC]
    return breaks + [f"{p.name} is new and required" for p in added if p.default is Parameter.empty]


@pytest.mark.parametrize("record", RECORDS, ids=lambda record: record.stem)
def test_names_and_signatures_are_kept(record: Path) -> None:
    now = {path: (kind, signature) for kind, path, signature in public_names()}
    breaks = []
    for line in record.read_text().splitlines():
        kind, path, *released = line.split(" ", 2)
        new_kind, signature = now.get(path, ("gone", None))
        if new_kind != kind:
            breaks.append(f"{path}: was {kind}, is {new_kind}")
        elif signature is not None:
            breaks += [f"{path}: {text}" for text in find_breaks(parse_signature(*released), signature)]
    assert breaks == []


@pytest.mark.parametrize("base", ["Stateful", "Stored"])
def test_base_class_gets_no_public_names(base: str) -> None:
    """The subclasses in released programs may have a member with any other name."""
    released = {line.split()[1] for record in RECORDS for line in record.read_text().splitlines()}
    assert {path for _, path, _ in public_names() if path.startswith(f"limpet.{base}.")} <= released


@pytest.mark.parametrize(
    ("released", "now", "is_compatible"),
    [
        ("(a, *, b=1)", "(a, c=0, *, b=1, d=0)", True),
        ("(a, /, *, b)", "(c=0, b=1)", True),
        ("(*args, **kwargs)", "(*rest, **options)", True),
        ("(a, b)", "(b, a)", False),
        ("(a)", "(a, /)", False),
        ("(a)", "(*, a)", False),
        ("(*, a)", "(a, /)", False),
        ("(*, a=1)", "(**options)", False),
        ("(a=1)", "(a=2)", False),
        ("(a=1)", "(a)", False),
        ("(a)", "(a, *, b)", False),
        ("(*args)", "()", False),
    ],
)
def test_find_breaks(released: str, now: str, is_compatible: bool) -> None:
    assert (find_breaks(parse_signature(released), parse_signature(now)) == []) == is_compatible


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


if __name__ == "__main__":
    for kind, path, signature in public_names():
        print(f"{kind} {path} {signature or ''}".strip())
