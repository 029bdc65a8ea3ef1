"""Scenarios for the folders of keys. A probe's class has one if its name contains "folder"."""

from pathlib import Path

import pytest
from driver import WAIT_SECONDS, step, wait_until

PREFIX = "storedlivefolder"
FILES = step("files")


@pytest.fixture
def worker(bed, language):
    return bed.shared_worker(language, PREFIX)


@pytest.fixture
def key(bed, language, worker):
    return bed.key_of(PREFIX + language)


def write(name):
    return step("write", name)


def look(caller, key, *steps, method="run", **options):
    """Executes steps, and returns "new" or "kept", and then the names of the files."""
    return caller.ask("call", key.request(method, *steps, FILES), **options)["values"]


def path_of(caller, key):
    return Path(caller.ask("call", key.request("run", step("path")))["values"][0])


def release(bed, key):
    closes = key.events().count("close")
    assert bed.release(key) is None
    wait_until(lambda: key.events().count("close") > closes, "the instance was closed")


def test_files_outlive_the_instance(bed, one_caller, key):
    key.set_steps("load", write("loaded"))
    assert look(one_caller, key, write("a")) == ["new", "a", "loaded"]
    path = path_of(one_caller, key)
    release(bed, key)
    assert look(one_caller, key) == ["kept", "a", "loaded"]
    assert path_of(one_caller, key) == path and path.is_absolute()


def test_only_a_failed_first_load_discards_the_folder(bed, one_caller, key):
    key.set_steps("load", write("half"), step("fail", "no network"))
    assert "no network" in one_caller.failure("call", key.request("run")).reason
    assert look(one_caller, key, write("a")) == ["new", "a"]
    release(bed, key)
    key.set_steps("load", step("fail", "no network"))
    assert "no network" in one_caller.failure("call", key.request("run")).reason
    assert look(one_caller, key) == ["kept", "a"]


def test_failed_first_call_keeps_its_files(bed, one_caller, key):
    key.set_steps("rollback", write("rolled-back"))
    one_caller.failure("call", key.request("run", write("a"), step("add", "line"), step("fail", "no")))
    assert one_caller.ask("keys", key.request("run"), prefix=key.key) == [key.key]  # a folder counts as stored data
    release(bed, key)
    assert (look(one_caller, key), one_caller.lines(key, "run")) == (["kept", "a", "rolled-back"], [])


@pytest.mark.parametrize("way", ["delete", "destroy"])
def test_deleted_key_gets_a_new_folder(one_caller, worker, key, way):
    look(one_caller, key, write("a"))
    path = path_of(one_caller, key)
    if way == "delete":
        assert one_caller.ask("delete", key.request("run")) is True
    else:
        one_caller.lines(key, "run", step("destroy"))
    assert look(one_caller, key) == ["new"]
    assert key.events() == ["load", "close", "load"]
    wait_until(lambda: not (path / "a").exists(), "the files were removed")
    assert not [line for line in worker.output().splitlines() if key.key in line and "ERROR" in line]


def test_call_starts_again_with_a_new_folder_after_a_deletion(one_caller, key):
    look(one_caller, key, write("a"))
    running = one_caller.send("call", key.request("run", step("mark", "began"), step("wait", "go"), FILES))
    key.wait_for("began")
    assert one_caller.ask("delete", key.request("run")) is True
    key.file("go").touch()
    assert running.result(WAIT_SECONDS)["values"] == ["new"]


def test_import_keeps_the_folder(bed, one_caller, key):
    look(one_caller, key, write("a"))
    bed.set_state(key, {"lines": ["imported"]})
    assert (look(one_caller, key), one_caller.lines(key, "run")) == (["kept", "a"], ["imported"])


def test_odd_keys_get_folders_of_their_own(bed, one_caller, key):
    keys = [bed.key_of(key.cls, text) for text in ("../x", "a/b", "A", "a")]
    for number, one in enumerate(keys):
        assert look(one_caller, one, write(str(number))) == ["new", str(number)]
    assert [look(one_caller, one)[1:] for one in keys] == [["0"], ["1"], ["2"], ["3"]]
    assert len({str(path_of(one_caller, one)).lower() for one in keys}) == len(keys)
    for one in keys:
        one_caller.ask("delete", one.request("run"))


def test_shared_method_uses_the_folder(bed, one_caller, key):
    assert look(one_caller, key, write("a"), method="peek") == ["new", "a"]
    release(bed, key)
    running = one_caller.send("call", key.request("run", write("b"), step("mark", "began"), step("wait", "go")))
    key.wait_for("began")
    assert look(one_caller, key, method="peek") == ["kept", "a", "b"]
    key.file("go").touch()
    running.result(WAIT_SECONDS)
