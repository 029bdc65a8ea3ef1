"""Kills a node every ten seconds and restarts it."""

import random
import signal
import threading
import time
from typing import Self

from processes import until

from cluster import NODES, Cluster

EVERY, DOWN = 10.0, 1.0


class NodeKiller:
    def __init__(self, cluster: Cluster, in_turn: bool = False, how: signal.Signals = signal.SIGKILL) -> None:
        """If in_turn is true, the nodes are killed one after the other. Otherwise, they are chosen at random."""
        self._in_turn, self._how = in_turn, how
        self._cluster = cluster
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.kills = 0
        self.leaders = 0
        self.fault = ""

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        """Stops killing nodes. It raises an error if the killing has failed or no node was killed."""
        self.stop()
        if kind is None and (self.fault or not self.kills):
            raise RuntimeError(self.fault or "no node was killed")

    def begin(self) -> None:
        self._thread.start()

    def _run(self) -> None:
        try:
            self._work()
        except Exception as err:
            self.fault = f"the killing of nodes failed: {err}"

    def _work(self) -> None:
        self._stopped.wait(2)
        node = 0
        while not self._stopped.is_set():
            since = time.monotonic()
            leader = self._cluster.leader()
            # Kill the leader first, so that each test includes an election.
            following = node % len(NODES) + 1 if self._in_turn else random.choice(NODES)
            node = leader if self.kills == 0 else following
            self._cluster.kill(node, self._how)
            self.kills += 1
            self.leaders += node == leader
            time.sleep(DOWN)
            self._cluster.restart(node)
            # The cluster needs two of its three nodes, so wait for this one before the next is killed.
            until("all nodes to answer", 30, self._all_ready, 0.3)
            self._stopped.wait(max(0.0, since + EVERY - time.monotonic()))

    def _all_ready(self) -> bool:
        return all(node["term"] > 0 for node in self._cluster.ask("cluster", "status")["nodes"])

    def wait_for_kill(self) -> None:
        """Returns as soon as the next node was killed."""
        kills = self.kills
        until("the next kill of a node", 60, lambda: self.kills > kills, 0.01)

    def stop(self) -> None:
        """Stops killing nodes, and waits until all nodes are running."""
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()

    def note(self) -> str:
        return f"{self.kills} nodes killed, {self.leaders} of them leaders" if self.kills else ""
