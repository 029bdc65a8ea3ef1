"""A worker must refuse an SDK that it can't serve at its start, and not fail each call."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from limpet._adapter import _sdk
from packaging.requirements import Requirement

WORKER = """
import importlib.metadata, hatchet_sdk, limpet
{prelude}
app = limpet.App()

@app.stateful(name="refused-sdk")
class Room(limpet.Stateful):
    async def enter(self) -> None: ...

app.worker("refused-sdk").start()
"""


@pytest.mark.parametrize(
    ("prelude", "problem"),
    [
        ("importlib.metadata.version = lambda _: '2.99.0'", "the installed version is 2.99.0;"),
        ("hatchet_sdk.Context.__init__ = lambda self, action, novelty: None", "'novelty'"),
    ],
    ids=["untested version", "new argument"],
)
def test_worker_refuses_the_sdk_at_its_start(limpet_cluster: object, prelude: str, problem: str) -> None:
    command = [sys.executable, "-c", WORKER.format(prelude=prelude)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert f"needs {_sdk._REQUIREMENT}, and the installed version is" in done.stderr and problem in done.stderr


@pytest.mark.parametrize("version", ["2.0.0", "2.0.2", "2.0.3", "2.6.0", "2.6.9", "2.7.0", "2.99.0", "3.0.0"])
def test_package_allows_the_versions_of_the_sdk_2_that_the_library_accepts(version: str) -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    [declared] = [Requirement(text) for text in project["dependencies"] if text.startswith("hatchet-sdk")]
    assert (version in declared.specifier) == (version in Requirement(_sdk._REQUIREMENT).specifier)


@pytest.mark.parametrize(
    ("addresses", "target"),
    [
        (["10.0.0.1:1", "10.0.0.2:1"], "ipv4:10.0.0.1:1,10.0.0.2:1"),
        (["[::1]:1", "[::2]:1"], "ipv6:[::1]:1,[::2]:1"),
        (["1st.example.org:1", "2nd.example.org:1"], "1st.example.org:1"),
        (["10.0.0.1:1"], "10.0.0.1:1"),
    ],
)
def test_client_gets_all_addresses_that_grpc_can_use(addresses: list[str], target: str) -> None:
    assert _sdk.adapter()._grpc_target(addresses) == target
