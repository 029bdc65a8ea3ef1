"""Scenarios for the ports of keys. A probe's class has the ports web and own if its name contains "ports".

The scenarios read /proc, so they need Linux.
"""

import contextlib
import http.client
import json
import os
import signal
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import pytest
from driver import WAIT_SECONDS, Failure, probe, step, unique_class, wait_until
from limpet._base._settings import read_claims
from test_companion import is_running, processes_of, read_proc
from test_live import begin_stop

SERVER = [sys.executable, "-S", str(Path(__file__).with_name("port_server.py"))]
IDLE_SECONDS = 2


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    text: str

    def facts(self):
        assert self.status == 200, self.text
        return json.loads(self.text)


def get(url, **headers):
    """Connects to the URL's port on loopback, because not every resolver knows the names under localhost."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection("127.0.0.1", parts.port, timeout=WAIT_SECONDS)
    try:
        connection.request("GET", url.partition(parts.netloc)[2], headers={"Host": parts.netloc, **headers})
        answer = connection.getresponse()
        return Answer(answer.status, answer.headers, answer.read().decode())
    finally:
        connection.close()


@pytest.fixture
def request_to(bed, language):
    """Returns a function that sends a request to a port of a key. A fake has only the address from create_url."""

    def send(key, path="/", port="web"):
        if not bed.has_nodes:
            return get(bed.caller(language).ask("url", key.request("run"), port=port, user="ada") + path[1:])
        url = f"{bed.cluster.url}/api/v1/port/{key.cls}/{quote(key.key, safe='')}/{port}{path}"
        return get(url, Authorization=f"Bearer {bed.cluster.token}")

    return send


@pytest.fixture
def threads():
    with ThreadPoolExecutor(20) as pool:
        yield pool


@pytest.fixture
def key(bed, language):
    bed.shared_worker(language, "ports")
    return bed.key_of("ports" + language)


def serve(key, *arguments, program=SERVER, **options):
    env = {"FILES": str(key.file("")), "KEY": key.key}
    return step("serve", json.dumps({"arguments": [*program, *arguments], "env": env, **options}))


def serve_in_next_load(key, *arguments, **options):
    key.set_steps("load", serve(key, *arguments, **options))
    return key


def wait_for_end(*pids):
    wait_until(lambda: not any(map(is_running, pids)), "the processes ended")


def after_script(script):
    """Returns a program that runs a line of shell, and then becomes the server."""
    return ["sh", "-c", f'{script}; exec "$@"', "sh", *SERVER]


# It fails as long as KEY.broken exists.
FRAGILE = after_script('if [ -e "$FILES"broken ]; then echo "bad edit in $KEY" >&2; exit 3; fi')


def error_of(request_to, key):
    """Returns the text with which a request is refused. A fake has no proxy, so its create_url fails instead."""
    try:
        answer = request_to(key)
    except Failure as failure:
        return failure.reason
    assert answer.status == 502, answer.text
    return answer.text


def output_of(caller, key):
    caller.lines(key, "run", step("output"))
    return key.file("output").read_text(encoding="utf-8")


def crash(facts):
    """Kills a server, and waits until its parent can know that. Python's fake leaves a zombie until it looks."""

    def has_exited():
        if not (status := read_proc(f"{facts['pid']}/status")):
            return True
        parent = read_proc(f"{status.partition('PPid:')[2].split()[0]}/cmdline")
        return "probe.py" in parent and "(zombie)" in status and "Threads:\t1\n" in status

    os.kill(facts["pid"], signal.SIGKILL)
    wait_until(has_exited, "the server ended")


def test_requests_load_their_key_once_and_reach_its_instance(bed, key, request_to, threads):
    keys = [serve_in_next_load(one) for one in (key, bed.key_of(key.cls, f"{key.key}/ü ?"))] * 10
    answers = list(threads.map(lambda one: request_to(one, "/a%2Fb//c?d=%20").facts(), keys))
    assert [(one["env"]["KEY"], one["path"]) for one in answers] == [(one.key, "/a%2Fb//c?d=%20") for one in keys]
    assert len({one["pid"] for one in answers}) == len({one["env"]["PORT"] for one in answers}) == 2
    assert [one.events() for one in keys[:2]] == [["load"], ["load"]]


def test_server_lives_from_load_until_after_close(bed, key, request_to):
    first = request_to(serve_in_next_load(key)).facts()
    key.set_steps("save", step("connect"))
    serve_in_next_load(key)
    assert bed.release(key) is None
    assert request_to(key).facts()["pid"] != first["pid"] and not is_running(first["pid"])
    assert key.events() == ["load", "save", "connected", "close", "terminated", "load"]


def test_own_code_listens_without_start(one_caller, key, request_to):
    key.set_steps("load", step("listen"))
    assert request_to(key, port="own").text == f"{key.key} {one_caller.ask('call', key.request('run'))['fence']}"


def test_method_replaces_the_process_which_gets_few_variables(one_caller, key, request_to, tmp_path):
    first = request_to(serve_in_next_load(key)).facts()
    one_caller.lines(key, "run", serve(key, cwd=str(tmp_path)))
    second = request_to(key).facts()
    assert not is_running(first["pid"]) and second["env"]["PORT"] == first["env"]["PORT"]
    assert (first["cwd"], second["cwd"]) == (os.getcwd(), str(tmp_path.resolve()))
    assert second["env"]["PATH"] == os.environ["PATH"]
    # Python sets LC_CTYPE itself.
    assert second["env"].keys() - {"HOME", "LANG", "LC_CTYPE"} == {"PATH", "PORT", "FILES", "KEY"}


def test_failed_start_has_the_last_output(one_caller, key):
    failing = serve(key, program=["sh", "-c", "echo no $KEY here >&2; exit 3"])
    key.set_steps("load", serve(key), failing)
    assert f"no {key.key} here" in one_caller.failure("call", key.request("run")).reason
    assert key.events() == ["load", "terminated", "close"]
    assert (
        "missing-program"
        in one_caller.failure("call", key.request("run", serve(key, program=["missing-program"]))).reason
    )


def test_failed_load_ends_its_server(one_caller, key):
    key.set_steps("load", serve(key), step("fail", "no network"))
    assert "no network" in one_caller.failure("call", key.request("run")).reason
    assert key.events() == ["load", "close", "terminated"]


def test_cancelled_call_ends_a_process_that_does_not_listen_yet(one_caller, key):
    silent = serve(key, program=["sh", "-c", 'echo $$ >"$FILES"new; mv "$FILES"new "$FILES"pid; exec sleep 300'])
    run = one_caller.ask("start", key.request("run", silent))
    key.wait_for("pid")
    one_caller.ask("cancel", run=run)
    wait_for_end(int(key.file("pid").read_text()))
    one_caller.lines(key, "run", serve(key), step("connect"))
    assert key.events() == ["load", "connected"]


def test_server_works_in_the_folder_and_ends_before_the_next_load(bed, language, request_to):
    bed.shared_worker(language, "storedfolderports")
    key = bed.key_of("storedfolderports" + language)
    folder = request_to(serve_in_next_load(key)).facts()["cwd"]
    Path(folder, "a").touch()
    serve_in_next_load(key)
    assert bed.release(key) is None
    assert request_to(key).facts()["cwd"] == folder and Path(folder, "a").exists()
    assert key.events() == ["load", "close", "terminated", "load"]


def test_deleted_key_loses_its_server(bed, language, one_caller, request_to):
    bed.shared_worker(language, "storedfolderports")
    key = bed.key_of("storedfolderports" + language)
    first = request_to(serve_in_next_load(key)).facts()
    assert one_caller.ask("delete", key.request("run")) is True
    wait_for_end(first["pid"])
    assert request_to(serve_in_next_load(key)).facts()["cwd"] != first["cwd"]


@pytest.mark.needs_nodes
def test_requests_that_reach_no_server_say_why(key, request_to):
    key.file("fail-load").touch()
    failed = request_to(key)
    assert failed.status == 502 and "the store is down" in failed.text
    key.file("fail-load").unlink()
    unknown = wait_until(lambda: (answer := request_to(key, port="wbe")).status != 502 and answer, "the key loaded")
    assert unknown.status == 404 and "own" in unknown.text and "web" in unknown.text


def test_broken_server_leaves_its_key_usable(one_caller, key, request_to):
    key.file("broken").touch()
    serve_in_next_load(key, program=FRAGILE, wait=False)
    written, ended = output_of(one_caller, key).splitlines()
    assert written == f"bad edit in {key.key}" and ended.startswith("limpet: ") and "status 3" in ended
    assert written in error_of(request_to, key)
    key.file("broken").unlink()
    one_caller.lines(key, "run")  # such as the call that has repaired the file
    assert request_to(key).status == 200 and key.events() == ["load"]


@pytest.mark.parametrize("missing", ["program", "cwd"])
def test_missing_files_fail_the_port_and_not_the_start(one_caller, key, request_to, tmp_path, missing):
    path = tmp_path / "deleted"
    options = {"program": [str(path), *SERVER[1:]]} if missing == "program" else {"cwd": str(path)}
    serve_in_next_load(key, wait=False, **options)
    assert str(path) in output_of(one_caller, key) and str(path) in error_of(request_to, key)
    path.symlink_to(SERVER[0] if missing == "program" else tmp_path)
    one_caller.lines(key, "run")
    assert request_to(key).status == 200 and key.events() == ["load"]


def test_request_waits_for_a_server_that_a_cancelled_call_has_not_awaited(one_caller, key, request_to, threads):
    slow = after_script('echo $$ >>"$FILES"pids; until [ -e "$FILES"listen ]; do sleep 0.01; done')
    steps = serve(key, program=slow, wait=False), step("mark", "started"), step("wait", "never")
    run = one_caller.ask("start", key.request("run", *steps))
    key.wait_for("started")
    one_caller.ask("cancel", run=run)
    waiting = threads.submit(request_to, key)
    one_caller.lines(key, "run")
    assert not waiting.done()
    key.file("listen").touch()
    assert waiting.result().facts()["pid"] == int(key.file("pids").read_text())


def test_request_repeats_an_awaited_start_that_has_failed(one_caller, key, request_to):
    key.file("broken").touch()
    assert "bad edit" in one_caller.failure("call", key.request("run", serve(key, program=FRAGILE))).reason
    key.file("broken").unlink()
    assert request_to(key).status == 200 and key.events() == ["load"]


@pytest.mark.parametrize("way", ["without wait", "in a method"])
def test_next_request_starts_a_crashed_server_again(one_caller, key, request_to, way):
    serve_in_next_load(key, "closing", wait=way == "in a method")
    if way == "in a method":
        one_caller.lines(key, "run", serve(key, "closing"))
    crash(first := request_to(key).facts())
    second = request_to(key).facts()
    assert second["pid"] != first["pid"] and second["env"] == first["env"]
    assert [event for event in key.events() if event != "terminated"] == ["load"]


@pytest.mark.needs_nodes
def test_crashed_server_takes_its_descendants_along(key, request_to):
    crash(first := request_to(serve_in_next_load(key, "daemon", wait=False)).facts())
    wait_for_end(first["daemon"])


def test_end_of_an_awaited_server_loads_the_instance_again_after_its_call(one_caller, key, request_to):
    first = request_to(serve_in_next_load(key, "closing")).facts()
    steps = step("mark", "began"), step("wait", "go"), step("output"), step("add", "unsaved")
    running = one_caller.send("call", key.request("run", *steps))
    key.wait_for("began")
    key.set_steps("load", serve(key), step("connect"))
    crash(first)
    key.file("go").touch()
    old = running.result(WAIT_SECONDS)
    assert key.events() == ["load"]
    assert request_to(key).facts()["pid"] != first["pid"]
    assert key.events() == ["load", "save", "close", "load", "connected"]
    new = one_caller.ask("call", key.request("run"))
    assert new["lines"] == ["unsaved"] and int(new["fence"]) > int(old["fence"])


def test_reload_waits_for_save_and_gives_it_no_unprepared_server(one_caller, key, request_to):
    first = request_to(serve_in_next_load(key, "closing")).facts()
    one_caller.lines(key, "run", step("add", "unsaved"))
    serve_in_next_load(key).file("fail-save").write_text("error")
    crash(first)
    assert "--discard-state" in error_of(request_to, key)
    assert request_to(key).facts()["pid"] != first["pid"]
    assert key.events() == ["load", "save", "save", "close", "load"]  # a second server would add "terminated"
    assert one_caller.lines(key, "run") == ["unsaved"]


def test_leaving_key_starts_its_crashed_server_after_a_failed_save(bed, key, request_to):
    crash(request_to(serve_in_next_load(key, "closing", wait=False)).facts())
    key.file("fail-save").write_text("error")
    key.set_steps("save", step("connect"))
    assert not bed.release(key)
    wait_until(lambda: "close" in key.events(), "the key left")
    assert key.events()[:5] == ["load", "save", "save", "connected", "close"]


def test_reload_keeps_the_folder_and_the_state(bed, language, one_caller, request_to):
    bed.shared_worker(language, "storedfolderports")
    key = serve_in_next_load(bed.key_of("storedfolderports" + language), "closing")
    one_caller.lines(key, "run", step("add", "kept"))
    first = request_to(key).facts()
    Path(first["cwd"], "a").touch()
    serve_in_next_load(key)
    crash(first)
    assert request_to(key).facts()["cwd"] == first["cwd"] and Path(first["cwd"], "a").exists()
    assert one_caller.lines(key, "run") == ["kept"] and key.events() == ["load", "close", "load"]


def test_load_can_replace_a_server_that_has_ended(one_caller, key, request_to):
    first = serve(key, program=after_script('echo $$ >"$FILES"pid'))
    key.set_steps("load", first, step("mark", "began"), step("wait", "go"), serve(key))
    running = one_caller.send("call", key.request("run"))
    key.wait_for("began")
    crash({"pid": int(key.file("pid").read_text())})
    key.file("go").touch()
    running.result(WAIT_SECONDS)
    assert request_to(key).status == 200 and key.events() == ["load"]


def test_output_has_the_latest_whole_lines_of_all_processes(one_caller, key):
    assert output_of(one_caller, key) == ""
    noisy = serve(key, program=["sh", "-c", "seq 100000 130000; printf 'größer \\377'; exit 3"])
    one_caller.failure("call", key.request("run", noisy))
    one_caller.lines(key, "run", serve(key, program=after_script("echo second >&2"), wait=False))
    *numbers, unfinished, ended, second = (output := output_of(one_caller, key)).splitlines()
    assert (unfinished[:-1], ended[:8], second) == ("größer ", "limpet: ", "second")
    assert numbers == [str(number) for number in range(130001 - len(numbers), 130001)]
    assert 65000 < len(output) <= 65536


def test_input_of_a_server_stays_open(key, request_to):
    watches_input = after_script("timeout 0.1 cat; [ $? = 124 ] || exit 3")
    assert request_to(serve_in_next_load(key, program=watches_input)).status == 200


@pytest.mark.needs_nodes
def test_server_sees_the_address_that_its_port_declares(bed, language, key, request_to):
    local = request_to(serve_in_next_load(key)).facts()
    assert local["host"] == f"127.0.0.1:{local['env']['PORT']}"
    bed.shared_worker(language, "publicports")
    public = request_to(serve_in_next_load(bed.key_of("publicports" + language))).facts()
    assert public["host"] == urlsplit(bed.cluster.url).netloc


@pytest.mark.needs_nodes
def test_urls_and_tickets_open_one_port(caller, key):
    serve_in_next_load(key)
    url = caller.ask("url", key.request("run"), port="web", user="ada")
    assert key.events() == []
    cookies = "; ".join(cookie.partition(";")[0] for cookie in get(url).headers.get_all("Set-Cookie"))
    assert get(url.partition("?")[0], Cookie=cookies).facts()["user"] == "ada"
    ticket = caller.ask("ticket", key.request("run"), user="bob", ports=["web"])
    prefix = f"{read_claims(ticket)['url']}/api/v1/port/{key.cls}/{key.key}"
    assert get(f"{prefix}/web/", Authorization=f"Bearer {ticket}").facts()["user"] == "bob"
    assert get(f"{prefix}/own/", Authorization=f"Bearer {ticket}").status == 403


@pytest.mark.needs_nodes
def test_traffic_is_use(bed, language, request_to, threads):
    key = serve_in_next_load(bed.key_of(unique_class("portsidle")))
    with bed.worker(language, key.cls):
        held = threads.submit(request_to, key, "/hold")
        key.wait_for("held")
        time.sleep(IDLE_SECONDS + 1)
        assert request_to(key).status == 200  # a leaving key would let this request wait
        key.file("go").touch()
        wait_for_end(held.result().facts()["pid"])
        assert key.events() == ["load", "answered", "save", "close", "terminated"]


@pytest.mark.needs_nodes
def test_stopping_worker_finishes_an_open_request(bed, language, request_to, threads):
    key = serve_in_next_load(bed.key_of(unique_class("ports")))
    with bed.worker(language, key.cls) as old:
        held = threads.submit(request_to, key, "/hold")
        key.wait_for("held")
        serve_in_next_load(key)
        with bed.worker(language, key.cls):
            begin_stop(bed, old)
            waiting = threads.submit(request_to, key)
            key.file("go").touch()
            assert held.result().facts()["pid"] != waiting.result().facts()["pid"]
            assert key.events() == ["load", "answered", "save", "close", "terminated", "load"]
            assert old.process.wait(WAIT_SECONDS) == 0


@pytest.mark.needs_nodes
@pytest.mark.parametrize("is_under_agent", [False, True], ids=["alone", "agent"])
def test_killed_worker_leaves_no_process(bed, language, request_to, tmp_path, is_under_agent):
    key = serve_in_next_load(bed.key_of(unique_class("ports")), "daemon")
    # The shell records the ID of the worker's process, which an agent doesn't show.
    command = ["sh", "-c", f'echo $$ >{tmp_path}/pid; exec "$@"', "sh", *probe(language)]
    agent = [bed.cluster.program, "agent", "--state=disk", "--data-dir", str(tmp_path / "agent"), "--no-gossip", "--"]
    with bed.worker(language, key.cls, command=[*agent, *command] if is_under_agent else command):
        first = request_to(key).facts()
        serve_in_next_load(key)
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
        wait_for_end(first["pid"], first["daemon"])
        if is_under_agent:  # it starts the worker again
            assert request_to(key).facts()["pid"] != first["pid"]


@pytest.mark.needs_nodes
@pytest.mark.languages("python", "typescript")
def test_killed_companion_reloads_only_the_instance_that_has_awaited_its_server(bed, language, request_to):
    worker = bed.shared_worker(language, "storedfolderports")
    plain, awaited, broken = keys = [bed.key_of("storedfolderports" + language) for _ in range(3)]
    broken.file("broken").touch()
    assert "bad edit" in error_of(request_to, serve_in_next_load(broken, program=FRAGILE, wait=False))
    before = [request_to(serve_in_next_load(key, "daemon", wait=key is awaited)).facts() for key in (plain, awaited)]
    serve_in_next_load(awaited)
    broken.file("broken").unlink()
    [companion] = processes_of(worker)
    os.kill(companion, signal.SIGKILL)
    wait_for_end(*(facts[name] for facts in before for name in ("pid", "daemon")))
    after = [request_to(key).facts() for key in keys]
    assert all(old["pid"] != new["pid"] and old["cwd"] == new["cwd"] for old, new in zip(before, after, strict=False))
    assert after[0]["env"] == before[0]["env"]
    assert [key.events() for key in keys] == [["load"], ["load", "close", "load"], ["load"]]


@pytest.mark.slow
@pytest.mark.needs_nodes
@pytest.mark.languages("python", "typescript")
def test_instance_that_loses_its_number_is_saved_and_replaced(bed, language, one_caller, request_to):
    key = serve_in_next_load(bed.key_of(unique_class("ports")), "daemon")
    with bed.worker(language, key.cls) as worker, socket.socket(type=socket.SOCK_DGRAM) as rival:
        first = request_to(key).facts()
        one_caller.lines(key, "run", step("add", "unsaved"))
        serve_in_next_load(key)

        def take_number():
            with contextlib.suppress(OSError):
                rival.bind(("127.0.0.1", int(first["env"]["PORT"])))
                return True

        [companion] = processes_of(worker)
        worker.process.send_signal(signal.SIGSTOP)  # delays the next companion
        os.kill(companion, signal.SIGKILL)
        wait_until(take_number, "the number was free")
        worker.process.send_signal(signal.SIGCONT)
        assert request_to(key).facts()["env"]["PORT"] != first["env"]["PORT"]
        assert key.events() == ["load", "save", "close", "load"] and one_caller.lines(key, "run") == ["unsaved"]


@pytest.mark.slow
@pytest.mark.needs_nodes
def test_worker_that_returns_after_its_loss_ends_the_stale_server(bed, language, request_to):
    key = serve_in_next_load(bed.key_of(unique_class("ports")))
    with bed.worker(language, key.cls) as old:
        first = request_to(key).facts()
        serve_in_next_load(key)
        with bed.worker(language, key.cls):
            old.process.send_signal(signal.SIGSTOP)
            wait_until(lambda: bed.ask("worker", "get", old.id)["worker"]["lease"] == "lost", "the lease ended")
            second = request_to(key).facts()
            assert second["pid"] != first["pid"] and is_running(first["pid"])
            old.process.send_signal(signal.SIGCONT)
            wait_for_end(first["pid"])
            assert request_to(key).facts()["pid"] == second["pid"]
            assert key.events() == ["load", "load", "close", "terminated"]
