"""Tests the promises of folders with three nodes, Python workers and git checkouts: `make trial NAME=folders`.

pytest collects this file only by its name, because the trial takes minutes and asserts times. It needs Linux.

A machine is a disk with one worker and its companion. The checks read only the results of calls, the workers' list of
clones, and the files on the disks.
"""

import contextlib
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import folder_worker
import limpet
import pytest
from driver import Bed, wait_until
from folder_worker import Checkout, Hard, Soft, Visit
from limpet import blocking
from test_companion import companion_of, info, processes_of, replace_companion
from test_nodes import signal_node

Key = tuple[type[Checkout], str]
Report = Callable[[str], None]

NODES = ("node-1", "node-2", "node-3")
SHORT_WAIT_SECONDS = 16  # the cluster needs up to 15 s to notice a frozen machine


def new_keys(cls: type[Checkout], count: int) -> list[Key]:
    return [(cls, f"key-{number}") for number in range(count)]


def name_of(key: Key) -> str:
    return f"{key[0].__name__.lower()}/{key[1]}"


class Machine:
    def __init__(self, disk: Path, cleanup: contextlib.ExitStack, env: dict[str, str]) -> None:
        self.disk, self._env = disk, {**env, "LIMPET_DISK": str(disk)}
        self._cleanup = cleanup.enter_context(contextlib.ExitStack())

    def start(self, bed: Bed) -> None:
        command = [sys.executable, folder_worker.__file__, self.disk.name]
        self.worker = self._cleanup.enter_context(bed.cluster.worker(limpet.App(), command=command, env=self._env))
        self._cleanup.callback(self.kill)
        companion_of(self.worker)

    def stop(self) -> None:
        assert self.worker.stop() == 0
        self._cleanup.close()

    def signal(self, *numbers: int) -> None:
        pids = [self.worker.process.pid, *processes_of(self.worker)] if self.worker.process.poll() is None else []
        for number in numbers:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

    def kill(self) -> None:
        self.signal(signal.SIGSTOP, signal.SIGKILL)  # so that neither process can react to the end of the other
        self.worker.process.wait()

    def disk_id(self) -> str:
        return (self.disk / "disk-id").read_text().strip()

    @contextlib.contextmanager
    def sweep(self, folder: Path) -> Iterator[Path]:
        """Restarts the companion, which then checks all folders of its cluster. `folder` is one of these.

        After the block, it waits for the end of this sweep. It yields an empty directory with the last possible name of
        a key, which only a sweep removes. The worker then empties its trash only after the rest of the sweep.
        """
        home = next(self.disk.glob(f"{folder.parent.name}*-*"))
        (last := home / ("f" * 40)).mkdir()
        replace_companion(self.worker)
        yield last
        wait_until(lambda: not last.exists(), "the sweep reached the last key")
        (rubbish := home / "trash" / "rubbish").mkdir()
        wait_until(lambda: not rubbish.exists(), "the sweep ended")

    def wait_until_named(self, folder: Path) -> None:
        wait_until(lambda: str(folder) in self.worker.output(), f"the worker's log named {folder}")


class Trial:
    """A cluster with machines. It records the calls of all keys."""

    def __init__(self, bed: Bed, cleanup: contextlib.ExitStack) -> None:
        self.bed, self.run, self._cleanup = bed, bed.cluster.run, cleanup
        self.visits: list[Visit] = []
        self.folders: dict[Key, Path] = {}  # of each key's latest call
        origin = bed.store / "origin"
        shutil.copytree(Path(__file__).with_name("probe"), origin)
        (origin / "counter").write_text("0")
        for command in ["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--message=Start"]:
            author = ["-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
            subprocess.run(["git", *author, *command], cwd=origin, check=True)

    def add_machine(self, name: str, **env: str) -> Machine:
        machine = Machine(self.bed.store / name, self._cleanup, self.bed.env | env)
        machine.start(self.bed)
        return machine

    def visit(self, key: Key) -> Visit:
        visit = blocking.call(key[0].key(key[1]).visit)
        self.visits.append(visit)
        self.folders[key] = visit.path
        return visit

    def visit_all(self, keys: list[Key]) -> dict[Key, Path]:
        """Calls the keys at the same time, and returns their folders."""
        with ThreadPoolExecutor(len(keys)) as threads:
            return {key: visit.path for key, visit in zip(keys, threads.map(self.visit, keys), strict=True)}

    @contextlib.contextmanager
    def load(self, keys: list[Key]) -> Iterator[None]:
        """Calls each key about once a second during the block. No call may fail."""
        must_stop = threading.Event()

        def repeat(key: Key) -> None:
            while not must_stop.wait(random.uniform(0, 2)):
                self.visit(key)

        self.visit_all(keys)
        with ThreadPoolExecutor(len(keys)) as threads:
            results = threads.map(repeat, keys)
            try:
                yield
            finally:
                must_stop.set()
            list(results)

    def keys_on(self, machine: Machine, cls: type[Checkout]) -> list[Key]:
        return [key for key, path in self.folders.items() if key[0] is cls and path.is_relative_to(machine.disk)]

    def count_keys_cloned_again(self) -> int:
        return sum(count > 1 for count in Counter((self.bed.store / "clones").read_text().splitlines()).values())

    def count_older_reads(self) -> int:
        return sum(visit.in_file < visit.in_state for visit in self.visits)

    def count_parked_keys(self) -> int:
        """Returns the lowest number of the three nodes."""
        return min(int(re.search(r"^limpet_parked_keys (\d+)", self.bed.metrics(n), re.M)[1]) for n in (1, 2, 3))

    def wait_until_idle(self) -> None:
        wait_until(lambda: not self.bed.ask("key", "list"), "all keys had left their workers")

    def wait_until_parked(self) -> None:
        wait_until(lambda: self.count_parked_keys() == len(self.folders), "all keys were parked")

    def signal_nodes(self, number: int) -> None:
        for node in NODES:
            signal_node(self.bed, node, number)

    def back_up(self, name: str) -> str:
        self.run("snapshot", "save", file := str(self.bed.store / name))
        return file


def read_counters(folders: Iterable[Path]) -> dict[Path, str]:
    return {folder: (folder / "counter").read_text() for folder in folders}


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Report:
    def write(line: str) -> None:
        with capsys.disabled():
            print(f"\n    {line}", end=" ", flush=True)

    return write


@pytest.fixture
def trial(new_bed: Callable[..., contextlib.AbstractContextManager[Bed]]) -> Iterator[Trial]:
    with (
        new_bed(nodes=3, park_after="10s") as bed,
        bed.cluster.connect(folder_worker.app),
        contextlib.ExitStack() as cleanup,
    ):
        yield (started := Trial(bed, cleanup))
    assert started.count_older_reads() == 0


@pytest.fixture
def machine(trial: Trial) -> Machine:
    """The only machine, with the folders of five HARD keys. They have no instances, whose locks would protect them."""
    machine = trial.add_machine("a")
    trial.visit_all(new_keys(Hard, 5))
    trial.wait_until_idle()
    return machine


def test_keys_return_to_their_checkouts(trial: Trial, report: Report) -> None:
    soft = new_keys(Soft, 200)
    keys = soft + (hard := new_keys(Hard, 20))
    machines = [trial.add_machine(name) for name in "abcd"]
    first_folders = trial.visit_all(keys)
    report(f"SOFT keys on the four disks: {[len(trial.keys_on(machine, Soft)) for machine in machines]}")
    assert all(trial.keys_on(machine, Soft) for machine in machines)

    def check(event: str) -> None:
        trial.visit_all(keys)
        kept = len(soft) - trial.count_keys_cloned_again()
        older = f"{trial.count_older_reads()} of {len(trial.visits)} calls read older files"
        report(f"after {event}: {kept} of {len(soft)} SOFT keys needed no clone, and {older}")
        assert kept >= 0.99 * len(soft)
        assert all(trial.folders[key] == first_folders[key] for key in hard)

    trial.wait_until_idle()
    check(f"idle time, with {trial.count_parked_keys()} parked keys")
    trial.wait_until_parked()
    check("parking")
    with trial.load(keys):
        for machine in machines:
            machine.stop()
            machine.start(trial.bed)
            time.sleep(2)
    check("a rolling deploy")
    trial.add_machine("e")
    trial.wait_until_idle()  # all keys need a worker again, and the new one has the most room
    check("an added machine")
    with trial.load(keys[::2]):
        wait_until(lambda: trial.count_parked_keys() == len(keys[1::2]), "the keys without load were parked")
        trial.run("lab", "kill", "leader")
        check("a killed leader")


@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_soft_keys_leave_a_lost_machine_and_hard_keys_wait(trial: Trial, report: Report, fault: str) -> None:
    lost, *_ = (trial.add_machine(name, WAIT=f"{SHORT_WAIT_SECONDS}s") for name in "abcd")
    first_folders = trial.visit_all(new_keys(Soft, 40) + new_keys(Hard, 20))
    soft, hard = trial.keys_on(lost, Soft), trial.keys_on(lost, Hard)
    early, late = soft[::2], soft[1::2]
    trial.wait_until_idle()
    trial.visit_all(early[::2] + late[::2] + hard[::2])  # only these keys have an instance

    def time_calls(keys: list[Key]) -> float:
        began = time.monotonic()
        trial.visit_all(keys)
        return time.monotonic() - began

    lost.kill() if fault == "killed" else lost.signal(signal.SIGSTOP)
    with ThreadPoolExecutor() as threads:
        first_calls = threads.submit(time_calls, early)
        waiting = [blocking.start(cls.key(key).visit) for cls, key in hard]
    first, later = first_calls.result(), time_calls(late)
    report(f"with a wait of {SHORT_WAIT_SECONDS} s, {len(early)} SOFT keys answered within {first:.2f} s")
    report(f"{len(late)} later ones answered within {later:.2f} s")
    for call in waiting:
        assert lost.disk_id() in trial.run("explain", call.run_id)

    lost.start(trial.bed) if fault == "killed" else lost.signal(signal.SIGCONT)
    for key, call in zip(hard, waiting, strict=True):
        visit = call.result()
        assert (visit.path, visit.in_file) == (first_folders[key], visit.in_state)
    assert not any(path.is_relative_to(lost.disk) for path in trial.visit_all(soft).values())
    assert trial.count_keys_cloned_again() == len(soft)
    assert first <= SHORT_WAIT_SECONDS + 1
    assert later <= 1


def test_worker_that_is_cut_off_keeps_hard_folders(trial: Trial, machine: Machine) -> None:
    """A worker finds its way around a closed proxy. So the two sides are frozen in turn, and each misses the other."""
    folders = dict(trial.folders)
    counters = read_counters(folders.values())
    machine.signal(signal.SIGSTOP)
    wait_until(lambda: info(trial.bed, machine.worker)["lease"] == "lost", "the lease ended")
    trial.signal_nodes(signal.SIGSTOP)
    machine.signal(signal.SIGCONT)
    with machine.sweep(next(iter(counters))) as unswept:
        time.sleep(12)  # two requests of the sweep time out
        assert unswept.exists()
        assert read_counters(counters) == counters
        trial.signal_nodes(signal.SIGCONT)
    assert read_counters(counters) == counters
    assert trial.visit_all(list(folders)) == folders


def test_worker_of_another_cluster_keeps_hard_folders(trial: Trial, machine: Machine, new_bed: Callable) -> None:
    """The other cluster has keys with the same names, and even deletes them."""
    folders = dict(trial.folders)
    counters = read_counters(folders.values())
    machine.stop()
    with new_bed() as other, other.cluster.connect(folder_worker.app):
        machine.start(other)
        other_folders = list(trial.visit_all(list(folders)).values())
        for key in folders:
            other.cluster.run("key", "delete", name_of(key), "--yes")
        with machine.sweep(other_folders[0]):
            wait_until(lambda: not any(map(Path.exists, other_folders)), "the deleted folders were gone")
        machine.stop()
    assert read_counters(counters) == counters
    machine.start(trial.bed)
    assert trial.visit_all(list(folders)) == folders


def test_older_backup_keeps_hard_folders(trial: Trial, machine: Machine) -> None:
    """The backup lacks one key, and has a pending deletion of another key that exists again."""
    revived, *known = trial.folders
    machine.stop()
    trial.run("key", "delete", name_of(revived), "--yes")
    older = trial.back_up("older")
    machine.start(trial.bed)
    unknown = [revived, (Hard, "later")]
    folders = trial.visit_all(known + unknown)
    counters = read_counters(folders.values())
    trial.wait_until_idle()
    newer = trial.back_up("newer")

    machine.stop()
    trial.run("snapshot", "restore", older, "--yes")
    machine.start(trial.bed)
    with machine.sweep(folders[revived]):
        for key in unknown:
            machine.wait_until_named(folders[key])
    assert read_counters(counters) == counters
    assert trial.visit_all(known) == {key: folders[key] for key in known}

    trial.run("snapshot", "restore", newer, "--yes")  # while the worker runs
    assert trial.visit_all(list(folders)) == folders


def test_backup_in_new_nodes_finds_its_folders(trial: Trial, machine: Machine) -> None:
    folders = trial.visit_all([*trial.folders, *new_keys(Soft, 5)])
    trial.wait_until_parked()
    backup, data = trial.back_up("backup"), trial.bed.cluster.data_dir
    machine.kill()
    for node in NODES:
        trial.run("lab", "kill", node)
        shutil.rmtree(data / node)
    for node in NODES:
        trial.run("lab", "restart", node)
    wait_until((token := data / "node-1/admin.token").exists, "the new nodes formed a cluster")
    trial.run("snapshot", "restore", backup, f"--token-file={token}")
    machine.start(trial.bed)
    with machine.sweep(next(iter(folders.values()))):
        pass
    assert trial.visit_all(list(folders)) == folders


def test_forgotten_disk_keeps_hard_folders(trial: Trial, machine: Machine) -> None:
    """Not even the deletion of a key removes the folder that the key had before."""
    deleted, called, *_ = trial.folders
    counters = read_counters(trial.folders.values())
    machine.stop()
    trial.run("disk", "forget", machine.disk_id(), "--yes")
    machine.start(trial.bed)
    new_folders = trial.visit_all([deleted, called])
    assert counters.keys().isdisjoint(new_folders.values())
    trial.run("key", "delete", name_of(deleted), "--yes")
    wait_until(lambda: not new_folders[deleted].exists(), "the deleted folder was gone")
    trial.wait_until_idle()
    with machine.sweep(new_folders[called]):
        for folder in counters:
            machine.wait_until_named(folder)
    assert read_counters(counters) == counters


def test_each_key_has_its_own_folder_until_it_is_deleted(trial: Trial, machine: Machine) -> None:
    keys = [(cls, text) for cls in (Hard, Soft) for text in ("../x", "a/b", "A", "a")]
    folders = trial.visit_all(keys)
    assert len({str(path).lower() for path in folders.values()}) == len(keys)
    assert len({path.resolve().parent for path in trial.folders.values()}) == 1
    for key in keys:
        trial.run("key", "delete", name_of(key), "--yes")
    wait_until(lambda: not any(map(Path.exists, folders.values())), "the deleted folders were gone")
    assert all(path.exists() for key, path in trial.folders.items() if key not in keys)
