"""The Python library with the lowest allowed versions of its dependencies, and under gevent."""

import json
import os
import socket
import subprocess
import sys
import tomllib
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from driver import ROOT, WAIT_SECONDS, probe, step, unique_class

pytestmark = [pytest.mark.slow, pytest.mark.languages("python")]

WEB_APP = """
import json
import limpet.blocking
from probe import method_of

def serve(request, respond):
    call = json.load(request["wsgi.input"])
    result = limpet.blocking.call(method_of(call), call["argument"])
    respond("200 OK", [])
    return [json.dumps(result["lines"]).encode()]
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    """Returns an interpreter with the lowest versions. It lacks Hatchet's SDK, which would raise them."""
    directory, uv = tmp_path_factory.mktemp("lowest"), ROOT / ".tools/uv/bin/uv"
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    packages = [*(one for one in needed if not one.startswith("hatchet-sdk")), "gevent==24.11.1", "gunicorn==23.0.0"]
    subprocess.run([uv, "venv", "--quiet", "--no-project", "--python", sys.executable, directory], check=True)
    flags = ["--quiet", "--python", directory, "--resolution", "lowest-direct", "--only-binary", ":all:"]
    subprocess.run([uv, "pip", "install", *flags, *packages], check=True)
    return str(directory / "bin/python")


@pytest.mark.parametrize("tls", [None, "mtls"])
def test_lowest_versions(new_bed, language, python, tls, tmp_path):
    command = [python if word == sys.executable else word for word in probe(language)]
    (tmp_path / ".env").write_text("UNRELATED=1\n")
    health = {"HATCHET_CLIENT_WORKER_HEALTHCHECK_ENABLED": "true", "HATCHET_CLIENT_WORKER_HEALTHCHECK_PORT": "0"}
    with new_bed(tls=tls) as bed:
        caller = bed.new_caller(language, command=command, cwd=tmp_path)
        plain, stored = bed.key_of(unique_class("live")), bed.key_of(unique_class("stored"))
        with bed.worker(language, plain.cls, command=command, env=health):
            assert caller.lines(plain, "run", step("add", "a"), step("stream", "text"), step("log", "1")) == ["a"]
            assert caller.failure("call", plain.request("run", step("refuse", "no"))).code == "sold_out"
        with bed.worker(language, stored.cls, command=command), caller.watch(stored) as updates:
            timer = step("timer", "t 1s", stored.request("run", step("publish", "1")))
            caller.lines(stored, "run", step("add", "a"), step("blob", "00ff"), step("own", "1"), timer)
            assert next(updates)["value"] == 1
        with bed.worker(language, stored.cls, command=command):
            result = caller.ask("call", stored.request("run", step("add", "b"), step("blobs")))
            assert result == {"lines": ["a", "b"], "blobs": ["00ff"]}


@pytest.mark.parametrize("flags", [[], ["--preload"]], ids=["patched first", "imported first"])
@pytest.mark.parametrize("tls", [None, "mtls"])
def test_blocking_calls_under_gevent(new_bed, language, python, tmp_path, flags, tls):
    (tmp_path / "web.py").write_text(WEB_APP)
    with new_bed(tls=tls) as bed, socket.create_server(("127.0.0.1", 0)) as listener:
        first, second = bed.key(language), bed.key(language)

        def post(key, *steps):
            url, body = f"http://127.0.0.1:{listener.getsockname()[1]}", json.dumps(key.request("run", *steps)).encode()
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body, WAIT_SECONDS) as answer:
                return json.load(answer)

        command = [python, "-m", "gunicorn", "-k", "gevent", "-b", f"fd://{listener.fileno()}", *flags, "web:serve"]
        env = bed.cluster.env | {"PYTHONPATH": f"{ROOT / 'sdk/python'}{os.pathsep}{ROOT / 'tests/libraries/contract'}"}
        with subprocess.Popen(command, env=env, cwd=tmp_path, pass_fds=[listener.fileno()]) as server:
            try:
                assert post(first) == []
                waiting = ThreadPoolExecutor().submit(post, first, step("mark", "began"), step("wait", "go"))
                first.wait_for("began")
                assert post(second, step("add", "b")) == ["b"]  # a waiting call doesn't block other requests
                first.file("go").touch()
                assert waiting.result() == []
            finally:
                server.terminate()
