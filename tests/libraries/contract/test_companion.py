"""Scenarios about the companion of Python and TypeScript workers. They read /proc, so they need Linux."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from driver import ROOT, probe, step, unique_class, wait_until
from limpet import ClusterError

# A Go worker is in gossip itself.
pytestmark = [pytest.mark.needs_nodes, pytest.mark.languages("python", "typescript")]

REPORTED = "its process exited"
UNREACHABLE = "did not answer a ping"


@pytest.fixture
def key(bed):
    return bed.key_of(unique_class())


@pytest.fixture
def probe_with(language, tmp_path):
    """Returns the command of a probe that executes the code for its language at SIGUSR2."""

    def command(**code):
        *start, program = probe(language)
        if language == "python":
            handler = f"signal.signal(signal.SIGUSR2, lambda *_: exec({code[language]!r}))"
            run = f"runpy.run_path({program!r}, run_name='__main__')"
            return [*start, "-c", f"import os, runpy, signal, time; {handler}; {run}"]
        prelude = tmp_path / "prelude.cjs"
        prelude.write_text(f"const fs = require('fs'); process.on('SIGUSR2', () => {{ {code[language]} }});")
        return [*start, "--require", str(prelude), program]

    return command


def read_proc(path):
    try:
        return Path("/proc", path).read_text(errors="replace")
    except OSError:
        return ""


def is_running(pid):
    return bool(read_proc(f"{pid}/cmdline"))  # a zombie has no command line


def all_pids():
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def children_of(worker):
    return [pid for pid in all_pids() if f"\nPPid:\t{worker.process.pid}\n" in read_proc(f"{pid}/status")]


def processes_of(worker):
    """Returns the children of a worker, and its detached companion."""
    variable = f"LIMPET_COMPANION_DETACH_FROM={worker.process.pid}"
    companions = [pid for pid in all_pids() if read_proc(f"{pid}/cmdline").endswith("\0companion\0")]
    return children_of(worker) + [pid for pid in companions if variable in read_proc(f"{pid}/environ").split("\0")]


def files_of(pid):
    files = {}
    with contextlib.suppress(OSError):
        for number in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                files[int(number)] = os.readlink(f"/proc/{pid}/fd/{number}")
    return files


def find_gossip_address(pid):
    """The table can miss a row while other sockets close. A connected socket only looks up a route."""
    files, rows = files_of(pid).values(), map(str.split, read_proc("net/udp").splitlines())
    return next((row[1] for row in rows if f"socket:[{row[9]}]" in files and row[2].endswith(":0000")), None)


def gossip_address(pid):
    return wait_until(lambda: find_gossip_address(pid), "the companion listened")


def companion_of(worker, *, after=None):
    """Waits for a companion that listens for gossip, other than `after`, and returns its process ID."""
    return wait_until(
        lambda: next((pid for pid in processes_of(worker) if pid != after and find_gossip_address(pid)), None),
        "a companion listened",
    )


def replace_companion(worker):
    os.kill(old := companion_of(worker), signal.SIGKILL)
    return companion_of(worker, after=old)


def info(bed, worker):
    return bed.ask("worker", "get", worker.id)["worker"]


def reason_of_loss(bed, worker):
    wait_until(lambda: info(bed, worker)["lease"] == "lost", "the lease ended")
    return info(bed, worker)["reason"]


def assert_kill_is_reported(bed, worker):
    companion = companion_of(worker)
    assert info(bed, worker)["lease"] == "live"
    worker.process.kill()
    assert reason_of_loss(bed, worker) == REPORTED
    wait_until(lambda: not is_running(companion), "the companion ended")


def metric(bed, name, node=1):
    return float(re.search(rf"^limpet_gossip_{re.escape(name)} (.*)$", bed.metrics(node), re.MULTILINE)[1])


def wait_for_gossip(bed, nodes=(1,)):
    """Waits until the only worker of a cluster is in gossip."""
    wait_until(lambda: all(metric(bed, 'workers{state="alive"}', node) for node in nodes), "the companion joined")


class Proxy:
    """Forwards connections to the only node of a cluster."""

    def __init__(self, bed):
        host, port = bed.cluster.env["HATCHET_CLIENT_HOST_PORT"].removeprefix("ipv4:").split(":")
        self._sockets = [listener := socket.create_server(("127.0.0.1", 0))]
        self.env = {"HATCHET_CLIENT_HOST_PORT": f"127.0.0.1:{listener.getsockname()[1]}"}
        threading.Thread(target=self._accept, args=(listener, (host, int(port))), daemon=True).start()

    def close(self):
        for one in self._sockets:
            with contextlib.suppress(OSError), one:
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener, node):
        with contextlib.suppress(OSError):
            while True:
                self._sockets += (pair := (listener.accept()[0], socket.create_connection(node)))
                for ends in pair, pair[::-1]:
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)


def test_kill_is_reported_whatever_the_settings_of_the_command_line(bed, language, key):
    env = {"LIMPET_CONTEXT": "missing", "LIMPET_OUTPUT": "nonsense", "LIMPET_TIMEOUT": "nonsense"}
    with bed.worker(language, key.cls, env=env) as worker:
        companion = companion_of(worker)
        assert read_proc(f"{companion}/cmdline").split("\0") == [bed.cluster.program, "companion", ""]
        assert files_of(worker.process.pid)[1] not in files_of(companion).values()
        assert info(bed, worker)["companion"]
        assert_kill_is_reported(bed, worker)
        assert "companion" not in worker.output()


@pytest.mark.languages("python")
def test_worker_has_no_child_even_after_a_restart_of_its_companion(bed, language, key):
    with bed.worker(language, key.cls) as worker:
        assert info(bed, worker)["companion"] and not children_of(worker)
        replace_companion(worker)
        wait_until(lambda: not children_of(worker), "the library collected the process that it had started")
        assert_kill_is_reported(bed, worker)


@pytest.mark.languages("python")
def test_first_process_of_a_container_keeps_its_companion_as_a_child(bed, language, key):
    command = ["unshare", "--pid", "--fork", "--kill-child", *probe(language)]
    with bed.worker(language, key.cls, command=command) as container:
        worker = SimpleNamespace(process=SimpleNamespace(pid=children_of(container)[0]))
        companion = replace_companion(worker)
        assert children_of(worker) == [companion]  # a detached companion would have left a zombie
        container.kill()


@pytest.mark.languages("python")
def test_detached_companion_that_keeps_failing_is_logged(bed, language, key, tmp_path):
    program = tmp_path / "limpet"
    program.write_text("""#!/bin/sh\necho '{"detached": true}'; echo '{"name": "n"}'; echo 'panic: no'\n""")
    program.chmod(0o755)
    env = {**bed.env, **bed.cluster.env, "PATH": os.environ["PATH"], "LIMPET_BIN": str(program)}
    command = [*probe(language), "worker", key.cls, "1"]
    with (log := tmp_path / "log").open("w") as output, subprocess.Popen(command, env=env, stderr=output) as worker:
        try:
            wait_until(lambda: "keeps failing" in log.read_text(), "the library warned")
        finally:
            worker.kill()


@pytest.mark.languages("python")
def test_forked_children_neither_stop_the_companion_nor_hide_a_kill(bed, language, key, probe_with):
    code = f"""
os.waitpid(os.fork() or __import__("atexit")._run_exitfuncs() or os._exit(0), 0)
if not os.fork():
    open({str(key.file("forked"))!r}, "w")
    time.sleep(100)
    os._exit(0)
"""
    with bed.worker(language, key.cls, command=probe_with(python=code)) as worker:
        companion = companion_of(worker)
        worker.process.send_signal(signal.SIGUSR2)
        key.wait_for("forked")
        try:
            assert is_running(companion)
            assert_kill_is_reported(bed, worker)
        finally:
            worker.send_signal(signal.SIGKILL)


def test_gossip_finds_a_worker_that_dies_with_its_companion(new_bed, language):
    with new_bed() as bed, bed.worker(language, unique_class()) as worker:
        wait_for_gossip(bed)
        assert info(bed, worker)["member"]
        worker.send_signal(signal.SIGSTOP)
        os.kill(companion_of(worker), signal.SIGKILL)
        worker.kill()
        assert UNREACHABLE in reason_of_loss(bed, worker)


def test_killed_companion_returns_while_the_loop_is_blocked(new_bed, language, key, probe_with):
    blocked = str(key.file("blocked"))
    command = probe_with(
        python=f"open({blocked!r}, 'w'); time.sleep(100)",
        typescript=f"fs.writeFileSync({blocked!r}, ''); Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)",
    )
    with (
        new_bed() as bed,
        contextlib.closing(Proxy(bed)) as proxy,
        bed.worker(language, key.cls, command=command, env=proxy.env) as worker,
    ):
        wait_for_gossip(bed)
        address = gossip_address(companion_of(worker))
        worker.process.send_signal(signal.SIGUSR2)
        key.wait_for("blocked")
        for _ in range(8):
            assert gossip_address(replace_companion(worker)) == address
        assert "companion" not in worker.output()
        worker.send_signal(signal.SIGSTOP)  # otherwise, the worker would connect to the node's own address at once
        proxy.close()

        def has_been_probed():
            now = info(bed, worker)
            return now["lease"] != "live" and now.get("lease_seconds", 0) > 1.5

        wait_until(has_been_probed, "the node noticed the broken stream")
        assert not re.search(f"{REPORTED}|{UNREACHABLE}", info(bed, worker)["reason"])
        worker.kill()


@pytest.mark.slow
def test_restarted_companion_reports_while_its_proxy_is_down(bed, language, key):
    with contextlib.closing(Proxy(bed)) as proxy, bed.worker(language, key.cls, env=proxy.env) as worker:
        address, before = gossip_address(companion_of(worker)), info(bed, worker)
        proxy.close()
        assert gossip_address(replace_companion(worker)) == address
        wait_until(lambda: info(bed, worker).get("session") not in (None, "", before["session"]), "a new stream opened")
        assert info(bed, worker)["epoch"] == before["epoch"]
        assert_kill_is_reported(bed, worker)


def test_companion_stays_during_a_hand_over_and_ends_before_its_worker(bed, language, one_caller, key):
    with bed.worker(language, key.cls) as worker:
        companion = companion_of(worker)
        one_caller.lines(key, "run", step("add", "1"))
        key.file("hold-save").touch()
        worker.send_signal(signal.SIGINT)
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE:
            os.kill(companion, number)
        key.wait_for_event("save")
        assert info(bed, worker)["lease"] == "live" and is_running(companion)
        key.file("hold-save").unlink()
        assert worker.process.wait(45) == 0
        assert not is_running(companion) and (language == "python" or not Path(f"/proc/{companion}").exists())
        assert info(bed, worker)["status"] == "stopped"


@pytest.mark.slow
def test_no_node_counts_a_stop_as_a_death(new_bed, language):
    nodes = 1, 2, 3
    with new_bed(nodes=3) as bed:
        with bed.worker(language, unique_class()):
            wait_for_gossip(bed, nodes)
        wait_until(lambda: not any(metric(bed, 'workers{state="alive"}', n) for n in nodes), "the companion left")
        assert [metric(bed, "worker_deaths_total", node) for node in nodes] == [0, 0, 0]


@pytest.mark.slow
@pytest.mark.languages("python")
def test_closed_descriptors_are_no_death(bed, language, key, probe_with):
    code = f"""
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
for number in open({str(key.file("pipes"))!r}).read().split():
    os.dup2(1, int(number))
"""
    with bed.worker(language, key.cls, command=probe_with(python=code)) as worker:
        first = companion_of(worker)
        ends = files_of(first)[0], files_of(first)[1]
        pipes = [number for number, file in files_of(worker.process.pid).items() if file in ends]
        key.file("pipes").write_text(" ".join(map(str, pipes)))
        worker.process.send_signal(signal.SIGUSR2)
        companion_of(worker, after=first)
        files = files_of(worker.process.pid)
        assert [files[number] for number in pipes] == [files[1]] * 2  # the library has left the new files open
        assert_kill_is_reported(bed, worker)


@pytest.mark.slow
@pytest.mark.languages("python")
def test_exec_leaves_no_companion(bed, language, key, probe_with):
    with bed.worker(language, key.cls, command=probe_with(python="os.execlp('sleep', 'sleep', '100')")) as worker:
        companion = companion_of(worker)
        worker.process.send_signal(signal.SIGUSR2)
        wait_until(lambda: not is_running(companion), "the companion ended")
        assert reason_of_loss(bed, worker) != REPORTED


@pytest.mark.slow
def test_tls_files_are_found_after_the_working_directory_is_gone(new_bed, language, probe_with, tmp_path):
    (cwd := tmp_path / "cwd").mkdir()
    code = {"python": "os.rmdir(os.getcwd())", "typescript": "fs.rmdirSync(process.cwd())"}
    command = ["env", "-C", str(cwd), *probe_with(**code)]
    with new_bed(tls="mtls") as bed:
        env = {name: os.path.relpath(file, cwd) for name, file in bed.cluster.env.items() if name.endswith("_FILE")}
        with bed.worker(language, unique_class(), command=command, env=env) as worker:
            worker.process.send_signal(signal.SIGUSR2)
            wait_until(lambda: not cwd.exists(), "the directory was deleted")
            replace_companion(worker)
            assert_kill_is_reported(bed, worker)


def without_ca_file(bed):
    """Returns the file of the cluster's authority, and the variables for a worker that isn't told about it."""
    variable = "HATCHET_CLIENT_TLS_ROOT_CA_FILE"
    return bed.cluster.env[variable], {variable: "", "LIMPET_TLS_CA": ""}


@pytest.mark.slow
@pytest.mark.languages("typescript")
def test_companion_trusts_the_authorities_that_only_node_has(new_bed, language):
    with new_bed(tls="tls") as bed:
        authority, env = without_ca_file(bed)
        env |= {"NODE_EXTRA_CA_CERTS": authority, "SSL_CERT_FILE": os.devnull}
        with bed.worker(language, unique_class(), env=env) as worker:
            wait_until(lambda: not info(bed, worker).get("is_companion_unseen"), "the companion joined")
            assert_kill_is_reported(bed, worker)


@pytest.mark.slow
@pytest.mark.languages("python")
def test_companion_that_cannot_connect_is_logged_and_listed(new_bed, language, tmp_path):
    with new_bed(tls="tls") as bed:
        program = tmp_path / "limpet"
        program.write_text(f'#!/bin/sh\nunset SSL_CERT_FILE\nexec {bed.cluster.program} "$@"\n')
        program.chmod(0o700)
        authority, env = without_ca_file(bed)
        env |= {"SSL_CERT_FILE": authority, "LIMPET_BIN": str(program)}
        with bed.worker(language, unique_class(), env=env) as worker:
            wait_until(lambda: "companion: can't connect" in worker.output(), "the companion warned")
            assert "unknown authority" in worker.output() and info(bed, worker)["is_companion_unseen"]


@pytest.mark.languages("typescript")
def test_bundled_worker_has_a_companion(bed, language, key, tmp_path):
    library, bundle = ROOT / "sdk/typescript", str(tmp_path / "worker.mjs")
    banner = "import { createRequire } from 'node:module'; const require = createRequire(import.meta.url);"
    flags = ["--bundle", "--minify", "--keep-names", "--platform=node", "--format=esm", "--external:@hatchet-dev/*"]
    flags += [f"--banner:js={banner}", f"--outfile={bundle}"]
    subprocess.run([library / "node_modules/.bin/esbuild", library / "examples/worker.mts", *flags], check=True)
    (tmp_path / "limpet").symlink_to(bed.cluster.program)
    env = {"LIMPET_BIN": "", "PATH": f"{tmp_path}:{os.environ['PATH']}", "HATCHET_CLIENT_NAMESPACE": key.cls}
    with bed.worker(language, key.cls, command=["node", bundle], env=env) as worker:
        replace_companion(worker)
        assert_kill_is_reported(bed, worker)


@pytest.mark.languages("typescript")
def test_permissions_of_node_can_forbid_the_companion(bed, language, key):
    flag = re.search(r"--(experimental-)?permission\b", subprocess.check_output(["node", "--help"], text=True))[0]
    command = ["node", flag, "--allow-fs-read=*", "--allow-worker", probe(language)[-1]]
    with bed.worker(language, key.cls, command=command) as worker:
        assert not children_of(worker) and worker.output().count("has no companion") == 1


def test_variable_turns_the_companion_off(bed, language, key):
    with bed.worker(language, key.cls, env={"LIMPET_COMPANION": "off"}) as worker:
        assert not processes_of(worker) and not info(bed, worker).get("companion")
        assert "companion" not in worker.output()
    with (
        pytest.raises(ClusterError, match=r"LIMPET_COMPANION is .perhaps.: must be true or false"),
        bed.worker(language, key.cls, env={"LIMPET_COMPANION": "perhaps"}),
    ):
        pass


@pytest.mark.slow
def test_worker_under_an_agent_has_no_companion(bed, language, key, tmp_path):
    agent = [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path), "--no-gossip", "--"]
    with bed.worker(language, key.cls, command=[*agent, *probe(language)], env={"LIMPET_BIN": "/missing"}) as worker:
        assert "has no companion" not in worker.output()  # it has not looked for the program


@pytest.mark.parametrize(
    "kind", ["old", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("missing", "wrapper", "hanging"))]
)
def test_worker_runs_without_a_usable_program(bed, language, key, tmp_path, kind):
    program, starts = tmp_path / "limpet", tmp_path / "starts"
    scripts = {
        "old": "echo unknown command; exit 2",
        "wrapper": f"{bed.cluster.program} companion; exit 1",
        "hanging": "exec sleep 100",
    }
    if kind in scripts:
        program.write_text(f"#!/bin/sh\necho $$ >>{starts}\n{scripts[kind]}\n")
        program.chmod(0o755)
    with bed.worker(language, key.cls, env={"LIMPET_BIN": str(program)}) as worker:
        assert not info(bed, worker).get("companion")
        assert worker.stop() == 0
        assert worker.output().count("has no companion") == (kind != "hanging")
        assert worker.output().count("WARN") == (kind == "wrapper")
    if kind in scripts:
        [pid] = starts.read_text().split()
        assert not is_running(pid)


@pytest.mark.slow
def test_companion_returns_after_its_program_was_missing(bed, language, key, tmp_path):
    (program := tmp_path / "limpet").symlink_to(bed.cluster.program)
    with bed.worker(language, key.cls, env={"LIMPET_BIN": str(program)}) as worker:
        program.unlink()
        os.kill(companion_of(worker), signal.SIGKILL)
        wait_until(lambda: "keeps failing" in worker.output(), "the library warned")
        program.symlink_to(bed.cluster.program)
        assert_kill_is_reported(bed, worker)
