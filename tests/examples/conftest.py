import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from processes import install_exit_handlers
from testbed import ROOT, Testbed

from cluster import Cluster

LOGS = ROOT / ".cache/examples/tests"


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    install_exit_handlers()
    shutil.rmtree(LOGS, ignore_errors=True)
    cluster = Cluster(Path(os.environ["LIMPET_BIN"]), LOGS)
    yield cluster
    cluster.stop()


@pytest.fixture
def bed(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Testbed]:
    bed = Testbed(cluster, LOGS / request.node.name)
    bed.directory.mkdir()
    yield bed
    bed.stop()
