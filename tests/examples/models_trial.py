"""OpenAI's client talks to examples/models, with five real models that don't all fit on the two workers.

The first run downloads a model, and converts it into .cache/models. Logs are written to .cache/models-trial.
"""

import argparse
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import openai
from model_servers import Server, find_servers, start_gateway, start_worker
from processes import cleanup, install_exit_handlers, signal_if_there, until
from testbed import MODELS, ROOT, Testbed

from cluster import Cluster

FILES = (ROOT / ".cache/models").resolve()
WORKER_MEGABYTES = 800
LARGEST, SECOND_LARGEST, SMALLEST = "smol-f32", "smol-f16", "smol-q4_0"
LONG_ANSWER_TOKENS = 300
PATIENCE = 300  # seconds for any wait


def convert() -> dict[str, int]:
    """Converts the models unless they exist, and returns their amounts in MB."""
    variables = {**os.environ, "MODELS": str(FILES), "HF_HUB_CACHE": str(FILES / "hub")}
    output = subprocess.check_output([sys.executable, MODELS / "convert.py"], env=variables, text=True)
    return {model: int(amount) for model, amount in re.findall(r"^(\S+) needs (\d+) MB", output, re.MULTILINE)}


class Monitor(threading.Thread):
    """Records the servers that the operating system shows, independently of the cluster's accounts."""

    def __init__(self, bed: Testbed, amounts: dict[str, int]) -> None:
        super().__init__(daemon=True)
        self.bed, self.amounts = bed, amounts
        self.must_stop = threading.Event()
        self.servers: set[Server] = set()
        self.peak_of_worker: Counter[str] = Counter()  # the sum of its servers' amounts
        self.peak_of_model: Counter[str] = Counter()  # resident MB

    def run(self) -> None:
        while not self.must_stop.wait(0.05):
            held: Counter[str] = Counter()
            for server in find_servers(self.bed):
                self.servers.add(server)
                held[server.worker] += self.amounts[server.model]
                with contextlib.suppress(OSError):  # The process has ended.
                    if peak := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text()):
                        self.peak_of_model |= {server.model: int(peak[1]) * 1024 // 10**6}
            self.peak_of_worker |= held


class Trial:
    def __init__(self, bed: Testbed, amounts: dict[str, int]) -> None:
        self.bed, self.amounts = bed, amounts
        token = bed.cluster.ask_text("token", "create", "--name=trial", "--role=client").strip()
        self.client = openai.OpenAI(base_url=start_gateway(bed, FILES), api_key=token, timeout=PATIENCE)

    def ask(self, model: str) -> float:
        """Checks a streamed answer, and returns the seconds until its first token."""
        began, times, text = time.monotonic(), [], ""
        messages = [{"role": "user", "content": "What is the capital of France?"}]
        for chunk in self.client.chat.completions.create(
            model=model, messages=messages, max_tokens=12, temperature=0, stream=True
        ):
            assert chunk.model == model, chunk
            if chunk.choices and (token := chunk.choices[0].delta.content):
                times.append(time.monotonic() - began)
                text += token
        assert "Paris" in text and len(times) > 1, f"{model} has answered {text!r} in {len(times)} parts"
        return times[0]

    def start_long_answer(self, model: str) -> tuple[openai.Stream, Server]:
        """Returns a stream whose first token has arrived, and its server."""
        stream = self.client.chat.completions.create(
            model=model,
            messages=[{"role": "user", "content": "Tell me a long story."}],
            max_tokens=LONG_ANSWER_TOKENS,
            stream=True,
            stream_options={"include_usage": True},
            extra_body={"ignore_eos": True},
        )
        next(chunk for chunk in stream if chunk.choices[0].delta.content)
        (server,) = [server for server in find_servers(self.bed) if server.model == model]
        return stream, server

    def read_closing_reason(self, model: str) -> str:
        return self.bed.cluster.ask("key", "get", f"model/{model}")["key"]["closing_reason"]

    def evict_during_answer(self) -> None:
        """Needs a cluster with one worker, which can't hold both of the largest models."""
        stream, server = self.start_long_answer(SECOND_LARGEST)
        with ThreadPoolExecutor() as pool:
            began, rest = time.monotonic(), pool.submit(list, stream)
            rival = pool.submit(self.ask, LARGEST)
            # The server runs only for moments, so that its answer outlasts the rival's wait on a fast machine too.
            try:
                while True:
                    signal_if_there(server.pid, signal.SIGSTOP)
                    time.sleep(0.5)
                    reason = self.read_closing_reason(SECOND_LARGEST)
                    assert not rest.done(), f"the answer has ended before the eviction: {rest.result()[-1]}"
                    if reason:
                        break
                    signal_if_there(server.pid, signal.SIGCONT)
                    time.sleep(0.03)
            finally:
                signal_if_there(server.pid, signal.SIGCONT)
            evicted = time.monotonic() - began
            tokens, ended = rest.result()[-1].usage.completion_tokens, time.monotonic() - began
            assert tokens == LONG_ANSWER_TOKENS, f"the answer has {tokens} tokens"
            waited = rival.result()
        assert [server.model for server in find_servers(self.bed)] == [LARGEST]
        print(f"eviction: {SECOND_LARGEST} was {reason} after {evicted:.1f} s, in the middle of an answer")
        print(f"  all {tokens} tokens had arrived after {ended:.1f} s; {LARGEST} answered after {waited:.1f} s")

    def ask_more_models_than_fit(self) -> None:
        models = [model.id for model in self.client.models.list()]
        assert sorted(models) == sorted(self.amounts), models
        assert sum(self.amounts.values()) > 2 * WORKER_MEGABYTES
        print(f"{len(models)} models of {sum(self.amounts.values())} MB on two workers of {WORKER_MEGABYTES} MB:")
        for model in models:
            first = self.ask(model)
            servers = find_servers(self.bed)
            again = self.ask(model)
            assert find_servers(self.bed) == servers, f"{model} was loaded again"
            print(f"  {model}: first token after {first:.2f} s, and at the next request after {again:.2f} s")
        began = time.monotonic()
        with ThreadPoolExecutor(len(models)) as pool:
            list(pool.map(self.ask, models))
        print(f"  all models at once: {len(models)} answers within {time.monotonic() - began:.1f} s")

    def kill_worker_during_answer(self) -> None:
        stream, server = self.start_long_answer(SMALLEST)
        doomed = {other for other in find_servers(self.bed) if other.worker == server.worker}
        began = time.monotonic()
        self.bed.processes[server.worker].kill()  # only the worker, and not its process group
        try:
            list(stream)
        except openai.APIConnectionError as error:
            print(f"kill -9 of {server.worker}: the open answer has raised {type(error).__name__}")
        else:
            raise AssertionError("the answer of a killed worker has ended without an error")
        until("the end of the worker's servers", PATIENCE, lambda: not doomed & set(find_servers(self.bed)), 0.02)
        ended = time.monotonic() - began
        self.ask(SMALLEST)
        (successor,) = [other for other in find_servers(self.bed) if other.model == SMALLEST]
        print(f"  its servers ({len(doomed)}) had ended after {ended:.1f} s")
        print(f"  {SMALLEST} had answered on {successor.worker} after {time.monotonic() - began:.1f} s")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    install_exit_handlers()
    amounts = convert()
    directory = ROOT / ".cache/models-trial"
    shutil.rmtree(directory, ignore_errors=True)
    bed = Testbed(Cluster(directory), directory)
    cleanup.callback(bed.stop)
    (monitor := Monitor(bed, amounts)).start()

    trial = Trial(bed, amounts)
    start_worker(bed, "models-1", WORKER_MEGABYTES, FILES)
    trial.evict_during_answer()
    start_worker(bed, "models-2", WORKER_MEGABYTES, FILES)
    trial.ask_more_models_than_fit()
    trial.kill_worker_during_answer()

    (survivor,) = [bed.processes[name] for name in ("models-1", "models-2") if bed.processes[name].poll() is None]
    survivor.terminate()
    assert survivor.wait(PATIENCE) == 0
    assert monitor.is_alive()
    monitor.must_stop.set()
    monitor.join()
    left = find_servers(bed)
    print(f"{len(monitor.servers)} servers were started, and {len(left)} are left")
    for worker, peak in sorted(monitor.peak_of_worker.items()):
        print(f"  {worker} held at most {peak} of {WORKER_MEGABYTES} MB")
    for model, amount in amounts.items():
        print(f"  {model} used at most {monitor.peak_of_model[model]} of {amount} MB")
    assert not left, left
    assert max(monitor.peak_of_worker.values()) <= WORKER_MEGABYTES
    assert all(0 < monitor.peak_of_model[model] <= amount for model, amount in amounts.items())
    print("passed")


if __name__ == "__main__":
    main()
