"""The tools of examples/coder, without a cluster."""

import asyncio
import importlib
from pathlib import Path
from types import SimpleNamespace

import pytest
from processes import until
from test_coder import EXAMPLE, PATIENCE, processes_in

pytestmark = pytest.mark.coder


@pytest.fixture
def coder(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.setattr("limpet.current_call_id", lambda: "call-1")
    return importlib.import_module("coder")


def use(tool, checkout: Path, *arguments: str) -> str:
    return asyncio.run(tool(SimpleNamespace(deps=importlib.import_module("coder").Site(checkout, None)), *arguments))


def test_files_keep_their_text(coder, tmp_path: Path) -> None:
    use(coder.write_file, tmp_path, "new/ä.txt", "größer 🙂\n")
    assert (tmp_path / "new/ä.txt").read_bytes() == "größer 🙂\n".encode()
    assert use(coder.read_file, tmp_path, "new/ä.txt") == "größer 🙂\n"


@pytest.mark.parametrize("path", ["../outside", "link/outside", "{parent}/outside"])
def test_paths_stay_in_the_checkout(coder, tmp_path: Path, path: str) -> None:
    (checkout := tmp_path / "checkout").mkdir()
    (checkout / "link").symlink_to(tmp_path)
    (tmp_path / "outside").write_text("untouched")
    for tool, *text in [(coder.read_file,), (coder.write_file, "changed")]:
        with pytest.raises(coder.ToolFailed, match="must be inside the checkout"):
            use(tool, checkout, path.format(parent=tmp_path), *text)
    assert (tmp_path / "outside").read_text() == "untouched"


@pytest.mark.parametrize(("path", "error"), [("missing", "No such"), ("binary", "decode"), ("large", "200 kB")])
def test_the_model_learns_why_a_file_cannot_be_read(coder, tmp_path: Path, path: str, error: str) -> None:
    (tmp_path / "binary").write_bytes(b"\xff")
    (tmp_path / "large").write_bytes(b"a" * 200_001)
    with pytest.raises(coder.ToolFailed, match=error):
        use(coder.read_file, tmp_path, path)


def test_a_failed_command_reports_its_status_and_output(coder, tmp_path: Path) -> None:
    with pytest.raises(coder.ToolFailed, match=r"status 3\.\nout\nerr$"):
        use(coder.run_command, tmp_path, "echo out; echo err >&2; exit 3")


def test_long_output_keeps_its_end(coder, tmp_path: Path) -> None:
    output = use(coder.run_command, tmp_path, "seq 100000")
    assert output.startswith("(cut off)\n") and output.endswith("\n100000\n") and len(output) == 20_010


def test_a_command_gets_no_input_and_no_secrets(coder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPENAI_API_KEY", "secret")
    assert use(coder.run_command, tmp_path, 'cat; echo "[$OPENAI_API_KEY]"') == "[]\n"


def test_git_ignores_the_users_hooks(coder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".gitconfig").write_text(f"[core]\nhooksPath = {tmp_path}\n")
    (tmp_path / "commit-msg").symlink_to("/bin/false")
    assert use(coder.run_command, tmp_path, f"{coder.FIRST_COMMIT} && git log --format=%s") == "Start the site\n"


def test_background_processes_end_with_their_command(coder, tmp_path: Path) -> None:
    assert use(coder.run_command, tmp_path, "sleep 3600 & echo started") == "started\n"
    until("the end of sleep", PATIENCE, lambda: not processes_in(tmp_path))


def test_a_slow_command_is_killed(coder, tmp_path: Path) -> None:
    with pytest.raises(OSError, match="killed after"):
        asyncio.run(coder.run_shell("sleep 3600 & sleep 3600", tmp_path, seconds=0.2, name="slow"))
    until("the end of sleep", PATIENCE, lambda: not processes_in(tmp_path))


def test_a_stop_kills_a_command_that_is_starting(coder, tmp_path: Path) -> None:
    async def stop_during_the_start() -> None:
        command = asyncio.create_task(coder.run_shell("sleep 3600", tmp_path, seconds=PATIENCE, name="starting"))
        await asyncio.sleep(0)  # The task runs until it waits for its new process.
        coder.stop_shell("starting")
        await command

    with pytest.raises(OSError, match="was stopped"):
        asyncio.run(stop_during_the_start())
    until("the end of sleep", PATIENCE, lambda: not processes_in(tmp_path))


def test_a_stop_prevents_a_command_that_has_not_started(coder, tmp_path: Path) -> None:
    coder.stop_shell("late")
    with pytest.raises(OSError, match="was stopped"):
        asyncio.run(coder.run_shell("touch ran", tmp_path, seconds=PATIENCE, name="late"))
    assert not (tmp_path / "ran").exists()
    with pytest.raises(OSError, match="status -9"):
        asyncio.run(coder.run_shell("kill -9 $$", tmp_path, seconds=PATIENCE, name="other"))
