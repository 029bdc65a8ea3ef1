"""examples/models with a stand-in for llama-server. models_trial.py runs it with real models."""

import http.client
import json
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from model_servers import find_servers, start_gateway, start_worker
from processes import until
from testbed import MODELS, Testbed

# The example adds 200 MB to each file, so a worker of 700 MB holds both small models, or the large model.
FILE_MEGABYTES = {"small 1": 100, "small-2": 100, "large": 400, "damaged": 1}


@pytest.mark.parametrize("script", ["gateway.py", "convert.py"])
def test_help_needs_no_setup(script: str) -> None:
    command = [sys.executable, "-S", str(MODELS / script), "--help"]  # -S hides the installed packages
    assert subprocess.check_output(command, env={}, text=True).startswith(f"usage: {script}")


def test_models_take_turns_behind_one_address(bed: Testbed, tmp_path: Path) -> None:
    for model, megabytes in FILE_MEGABYTES.items():
        with (tmp_path / f"{model}.gguf").open("wb") as file:
            file.truncate(megabytes * 10**6)  # takes no space on the disk
    program = tmp_path / "llama-server"
    program.write_text(f"#!{sys.executable}\n{Path(__file__).with_name('fake_llama_server.py').read_text()}")
    program.chmod(0o700)
    start_worker(bed, "models-1", 700, tmp_path, PATH=f"{tmp_path}:{os.environ['PATH']}")
    gateway = urlsplit(start_gateway(bed, tmp_path)).netloc

    def send(body: object, token: str = bed.cluster.token) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(gateway, timeout=120)
        connection.request("POST", "/v1/chat/completions", json.dumps(body), {"Authorization": f"Bearer {token}"})
        return connection.getresponse()

    def ask(model: str) -> set[str]:
        """Checks that the model answers, and returns the models that run."""
        assert send({"model": model}).read().decode() == f'data: {{"model": "{model}"}}\n\n'
        return {server.model for server in find_servers(bed)}

    assert [send(body).status for body in ([], {"model": 1}, {"model": "../large"})] == [400, 400, 404]
    assert send({"model": "large"}, token="wrong").status == 401
    failure = send({"model": "damaged"})
    assert failure.status == 502 and b"damaged.gguf" in failure.read()

    assert ask("small 1") == {"small 1"}
    assert ask("small-2") == {"small 1", "small-2"}
    assert ask("large") == {"large"}

    answer = send({"model": "large", "stream": True})
    assert answer.readline() == b'data: {"model": "large"}\n'
    bed.processes["models-1"].kill()
    with pytest.raises(http.client.IncompleteRead):
        answer.read()
    until("the end of all servers", 60, lambda: not find_servers(bed))
