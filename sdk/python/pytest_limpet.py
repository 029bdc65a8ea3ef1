"""The pytest plugin of Limpet.

pytest loads it in every environment that has the package, also with Python 3.8 or the SDK 1. So it is not a part of the
library, and imports the library only when a test uses the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from limpet.testing import DevCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--limpet-nodes", type=int, choices=(1, 3, 5), default=1, help="number of nodes of limpet_cluster")


@pytest.fixture(scope="session")
def limpet_cluster(pytestconfig: pytest.Config) -> Iterator[DevCluster]:
    """A real cluster, which all tests share. It sets the SDK's environment variables."""
    from limpet.testing import DevCluster

    nodes = pytestconfig.getoption("limpet_nodes")
    with DevCluster(nodes=nodes) as cluster, pytest.MonkeyPatch.context() as patch:
        for name, value in cluster.env.items():
            patch.setenv(name, value)
        yield cluster
