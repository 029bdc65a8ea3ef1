from collections.abc import Iterator
from pathlib import Path

import pytest
from processes import install_exit_handlers
from testbed import Testbed

from cluster import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "model: the test needs PyTorch and the language model")


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    install_exit_handlers()
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    yield cluster
    cluster.stop()


@pytest.fixture
def bed(cluster: Cluster, tmp_path: Path) -> Iterator[Testbed]:
    bed = Testbed(cluster, tmp_path)
    yield bed
    bed.stop()
