"""Workers and callers behind a link of 1 Mbit/s. The tests need root, because they create network namespaces.

Each scenario mostly waits, so the languages run side by side, each behind its own link.
"""

import contextlib
import json
import os
import signal
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from driver import LANGUAGES, Caller, Key, probe, step, unique_class, wait_until
from limpet._base._program import find_program

pytestmark = [pytest.mark.needs_nodes, pytest.mark.slow_link]

NODE_IP = "10.77.0.2"
PORTS = (7100, 7110, 7120)
CALL_SECONDS = 280
# The link drops the packets that would wait longer. A short queue loses many packets, and a long one delays all.
QUEUES = ("50ms", "1s")


def run(command, **options):
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True, **options).stdout


class Network:
    """Three nodes on one machine, and a router that connects further machines to them."""

    def __init__(self, directory, cleanup):
        self.directory, self.cleanup, self._machines = directory, cleanup, 0
        self.program = find_program()
        self.env = {"PATH": os.environ["PATH"], "STORE": str(directory), "HOME": str(directory)}
        self._router = self._add_namespace()
        run(f"ip netns exec {self._router} tee /proc/sys/net/ipv4/ip_forward", input="1")
        self.server = self.add_machine()
        (directory / "key").touch(0o600)
        (directory / "key").write_text(run(f"{self.program} keygen"))
        self.nodes = [self._start_node(port) for port in PORTS]
        token = wait_until(lambda: [*filter(None, (f.read_text() for f in directory.glob("*/admin.token")))], "a token")
        addresses = ",".join(f"{NODE_IP}:{port}" for port in PORTS)
        self.env |= {"LIMPET_TOKEN": token[0].strip(), "LIMPET_ADDR": addresses, "LIMPET_TLS": "false"}

    def add_machine(self, queue=None):
        """Returns the prefix of the commands that run on a new machine. With a queue, its link is slow."""
        name, router, number = self._add_namespace(), self._router, self._machines
        self._machines += 1
        # The queues are in a further router, because Linux slows down a socket whose own machine has a full queue.
        modem = self._add_namespace()
        run(f"ip -n {modem} link add name inner type veth peer name eth0 netns {name}")
        run(f"ip -n {modem} link add name outer type veth peer name to{number} netns {router}")
        run(f"ip netns exec {modem} tee /proc/sys/net/ipv4/ip_forward", input="1")
        for namespace, device, address in [
            (name, "eth0", f"10.77.{number}.2"),
            (modem, "inner", f"10.77.{number}.1"),
            (modem, "outer", f"10.78.{number}.2"),
            (router, f"to{number}", f"10.78.{number}.1"),
        ]:
            run(f"ip -n {namespace} address add {address}/24 dev {device}")
            run(f"ip -n {namespace} link set {device} up")
            if queue and namespace == modem:
                run(f"tc -n {modem} qdisc add dev {device} root tbf rate 1mbit burst 16k latency {queue}")
        run(f"ip -n {name} route add default via 10.77.{number}.1 congctl cubic")
        run(f"ip -n {modem} route add default via 10.78.{number}.1")
        run(f"ip -n {router} route add 10.77.{number}.0/24 via 10.78.{number}.2")
        return ["ip", "netns", "exec", name]

    def start(self, name, command, **env):
        with (self.directory / f"{name}.log").open("a") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "start_new_session": True}
            process = subprocess.Popen(command, env=self.env | env, cwd=self.directory, **options)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start_worker(self, machine, language, cls, *, with_agent=False):
        agent = (
            [self.program, "agent", "--state=disk", "--data-dir", cls, "--identity", cls, "--"] if with_agent else []
        )
        worker = self.start(cls, [*machine, *agent, *probe(language), "worker", cls, "40"], LIMPET_BIN=self.program)
        wait_until(lambda: self.worker_of(cls), "the worker had connected")
        return worker

    def start_caller(self, machine, language):
        caller = Caller(language, self.env, command=[*machine, *probe(language)])
        self.cleanup.callback(caller.process.wait)
        self.cleanup.callback(caller.process.kill)
        return caller

    def worker_of(self, cls):
        time.sleep(0.5)  # each question starts a process
        workers = json.loads(run(f"{' '.join(self.server)} {self.program} worker list -o json", env=self.env))
        return next((worker for worker in workers if cls in str(worker) and worker.get("session")), None)

    def _add_namespace(self):
        run(f"ip netns add {(name := f'limpet-{uuid.uuid4().hex[:8]}')}")
        self.cleanup.callback(run, f"ip netns delete {name}")
        run(f"ip -n {name} link set lo up")
        return name

    def _start_node(self, port):
        flags = f"--name node-{port} --data-dir {port} --insecure --cluster-key-file key --bootstrap-expect 3".split()
        flags += [f"--{name}={NODE_IP}:{port + i}" for i, name in enumerate(["grpc", "http", "peer", "gossip"])]
        flags.append("--join=" + ",".join(f"{NODE_IP}:{other + 3}" for other in PORTS))
        return self.start(f"node-{port}", [*self.server, self.program, "server", *flags])


@pytest.fixture
def network(tmp_path):
    with contextlib.ExitStack() as cleanup:
        yield Network(tmp_path, cleanup)


def side_by_side(network, cases):
    """Runs each case, which is a scenario, a language and a queue, on a machine of its own."""

    def play(machine, scenario, language, queue):
        began = time.monotonic()
        try:
            scenario(network, machine, language)
        except Exception as error:
            error.add_note(f"in {scenario.__name__} with {language} and a queue of {queue}")
            raise
        print(f"{scenario.__name__}, {language}, queue of {queue}: {time.monotonic() - began:.0f} s")

    with ThreadPoolExecutor(len(cases)) as pool:
        plays = []
        for case in cases:
            plays.append(pool.submit(play, network.add_machine(case[2]), *case))
            time.sleep(1)  # the probes need a whole core to start
    if errors := [error for one in plays if (error := one.exception())]:
        raise ExceptionGroup("scenarios have failed", errors)


def large_call(network, machine, language, size=3_000_000, **options):
    cls = unique_class()
    key, text = Key(network.directory, cls, cls), "x" * size
    network.start_worker(machine, language, cls, **options)
    before, caller = network.worker_of(cls), network.start_caller(machine, language)
    result = caller.send("call", key.request("run", step("user"), step("add", text))).result(CALL_SECONDS)
    assert [len(line) for line in result["lines"]] == [size]
    assert key.events().count("user=") == 1
    assert network.worker_of(cls)["epoch"] == before["epoch"]


def largest_call(network, machine, language):
    """Its assignment takes longer than the delivery timeout."""
    large_call(network, machine, language, 4_100_000)


def large_call_under_agent(network, machine, language):
    large_call(network, machine, language, with_agent=True)


def large_states(network, machine, language):
    """Three commits at once, and then three loads at another worker."""
    cls, size = unique_class("stored"), 700_000
    keys, caller = (
        [Key(network.directory, cls, f"{cls}-{i}") for i in range(3)],
        network.start_caller(machine, language),
    )
    for steps in [step("grow", str(size))], []:
        worker = network.start_worker(machine, language, cls)
        for call in [caller.send("call", key.request("run", step("note", "ran"), *steps)) for key in keys]:
            assert [len(line) for line in call.result(CALL_SECONDS)["lines"]] == [size]
        worker.terminate()
        assert worker.wait(CALL_SECONDS) == 0
    assert [key.events().count("ran") for key in keys] == [2, 2, 2]


def many_calls(network, machine, language):
    """More uploads at once than a node reads at a time. Only the caller is behind the link."""
    cls, caller = unique_class("stored"), network.start_caller(machine, language)
    network.start_worker(network.server, language, cls)
    for count, size in (100, 30_000), (20, 200_000):
        keys = [Key(network.directory, cls, f"{cls}-{size}-{i}") for i in range(count)]
        for call in [caller.send("call", key.request("run", step("note", "x" * size))) for key in keys]:
            call.result(CALL_SECONDS)
        assert {key.events().count("x" * size) for key in keys} == {1}


def test_large_messages_arrive_and_methods_run_once(network):
    cases = [(large_call, language, queue) for language in LANGUAGES for queue in QUEUES]
    cases += [
        (scenario, language, "400ms")
        for scenario in (largest_call, large_call_under_agent, large_states, many_calls)
        for language in LANGUAGES
    ]
    side_by_side(network, cases)


def test_worker_leaves_a_node_that_freezes_during_an_upload(network):
    for language in LANGUAGES:
        cls, machine = unique_class("stored"), network.add_machine("400ms")
        key = Key(network.directory, cls, cls)
        network.start_worker(machine, language, cls)
        before, caller = network.worker_of(cls), network.start_caller(network.add_machine(), language)
        call = caller.send("call", key.request("run", step("grow", "300000"), step("note", "ran")))
        key.wait_for_event("ran")
        time.sleep(1)
        node = network.nodes[PORTS.index(int(before["node"].removeprefix("node-")))]
        node.send_signal(signal.SIGSTOP)
        began, log = time.monotonic(), network.directory / f"{cls}.log"
        wait_until(lambda log=log: "replacing the connection" in log.read_text(), "the worker had left the node")
        print(f"{language} has left the node after {time.monotonic() - began:.1f} s")
        call.result(CALL_SECONDS)
        node.send_signal(signal.SIGCONT)
        assert key.events().count("ran") == 1
        assert network.worker_of(cls)["epoch"] == before["epoch"]
