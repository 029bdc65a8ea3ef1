"""Tests for stateful classes: `FakeCluster` runs them in the test's process, and `DevCluster` starts real nodes."""

from limpet.testing._dev_cluster import DevCluster, WorkerProcess
from limpet.testing._fake_cluster import FakeCluster
from limpet.testing._fake_store import FakeTimer

__all__ = ["DevCluster", "FakeCluster", "FakeTimer", "WorkerProcess"]
