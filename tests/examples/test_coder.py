"""Chromium uses the page of examples/coder, with a real Vite, while the worker and the leader are killed."""

import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect
from processes import end, is_ours, signal_group, start, until
from testbed import ROOT, Testbed

pytestmark = pytest.mark.coder

EXAMPLE = ROOT / "examples/coder"
WORKER = Path(__file__).with_name("coder_worker.py")
PATIENCE = 120  # seconds for any step
GRAY, GREEN, ORANGE, BLUE = "rgb(91, 100, 112)", "rgb(30, 122, 76)", "rgb(180, 83, 10)", "rgb(31, 95, 191)"


def commit(message: str) -> str:
    return f"run_command git diff --quiet || git commit -qam '{message}'"


def color_turn(color: str) -> list[str]:
    edit = ["One variable in the styles sets the color.", "read_file style.css", "write_file style.css"]
    return [f"Make it {color}", *edit, commit(f"Make the site {color}"), f"The site is {color} now."]


BAKERY_TURN = [
    "Make a page for my bakery",
    "I'll see what the page has so far.",
    "read_file index.html",
    "First, the bakery needs a name and a promise.",
    "write_file index.html",
    "Next comes a short menu, so that visitors get hungry.",
    "write_file index.html",
    "Bread needs a warm color, like its crust.",
    "read_file style.css",
    "write_file style.css",
    commit("Make a page for a bakery"),
    "The bakery has a name, a menu and a warm color, and I have committed it all.",
]


class Tab:
    """Tab is the page of a project. It knows the lines of the finished turns."""

    def __init__(self, chromium: Browser, port: int, project: str) -> None:
        self.url = f"http://localhost:{port}/?project={project}"
        self.page: Page = chromium.new_page(viewport={"width": 1200, "height": 700})
        self.page.set_default_timeout(PATIENCE * 1000)
        # Under Playwright, the shared worker in which Vite waits for its server never runs. Vite can do without it.
        self.page.add_init_script("delete window.SharedWorker")
        self.preview = self.page.frame_locator("iframe")
        self.lines: list[str | re.Pattern[str]] = []
        self.page.goto(self.url)

    def say(self, text: str) -> None:
        self.page.get_by_label("Message").fill(text)
        self.page.get_by_role("button", name="Send").click()

    def expect_chat(self, *new: str | re.Pattern[str], is_busy: bool = False) -> None:
        """Waits until the page shows the finished turns and these lines, each once, and no error."""
        log = self.page.get_by_role("log")
        expect(log.locator("p")).to_have_text([*self.lines, *new], timeout=PATIENCE * 1000)
        expect(log).to_have_attribute("aria-busy", str(is_busy).lower(), timeout=PATIENCE * 1000)
        assert self.page.locator("[role=alert]").all_text_contents() == ["", ""]

    def expect_turn(self, *lines: str | re.Pattern[str]) -> None:
        self.expect_chat(*lines)
        self.lines += lines

    def expect_output(self, command: str, output: str) -> None:
        self.say(f"Run {command}")
        self.expect_turn(f"Run {command}", f"run_command {command}", f"The command has printed: {output}")

    def expect_preview(self, title: str, sections: list[str], color: str) -> None:
        expect(self.preview.locator("h1, h2")).to_have_text([title, *sections], timeout=PATIENCE * 1000)
        expect(self.preview.locator("header")).to_have_css("background-color", color, timeout=PATIENCE * 1000)

    def connecting(self):
        """At its end, this context waits until the preview has a new WebSocket, through which Vite announces edits."""
        return self.page.expect_console_message(lambda message: message.text == "[vite] connected.")

    def reload(self) -> None:
        with self.connecting():
            self.page.goto(self.url)
        self.expect_chat()


def processes_in(directory: Path) -> list[int]:
    """Returns the processes whose working directory is in this directory."""
    found = []
    for link in Path("/proc").glob("[0-9]*/cwd"):
        with contextlib.suppress(OSError):  # The process has ended.
            if link.readlink().is_relative_to(directory.resolve()):
                found.append(int(link.parent.name))
    return found


def start_worker(bed: Testbed, name: str, **variables: str) -> None:
    bed.start_workers([name], WORKER, LIMPET_DISK=str(bed.directory / "disk"), **variables)


def start_backend(bed: Testbed) -> int:
    port = bed.cluster.base_port + 30
    bed.start_server("backend", EXAMPLE / "backend.py", port, CODER_PORT=str(port))
    return port


def test_the_project_returns_after_each_fault(bed: Testbed, chromium: Browser) -> None:
    cluster, disk, hold = bed.cluster, bed.directory / "disk", bed.directory / "hold"
    start_worker(bed, "coder-1")
    port = start_backend(bed)
    tab = Tab(chromium, port, "bakery")
    tab.reload()
    tab.expect_preview("A new site", [], GRAY)

    # A change appears in the preview, which isn't loaded again for that.
    tab.preview.locator("body").evaluate("body => body.id = 'first'")
    tab.say("Make it green")
    tab.expect_turn(*color_turn("green"))
    tab.expect_preview("A new site", [], GREEN)
    expect(tab.preview.locator("body")).to_have_id("first")

    # The worker dies in the middle of a sentence. The first edit is visible by then, and its server ends too.
    hold.write_text("Next comes a short")
    tab.say(BAKERY_TURN[0])
    tab.expect_chat(*BAKERY_TURN[:5], "Next comes a short", is_busy=True)
    tab.expect_preview("Low Tide Bakery", [], GREEN)
    assert len(processes_in(disk)) == 1
    bed.processes["coder-1"].kill()
    until("the end of Vite", PATIENCE, lambda: not processes_in(disk))
    with tab.connecting():
        start_worker(bed, "coder-2")
    hold.unlink()
    tab.expect_turn(*BAKERY_TURN)
    tab.expect_preview("Low Tide Bakery", ["Today"], ORANGE)
    tab.page.screenshot(path=bed.directory / "after-the-worker.png")

    # The leader dies during an answer, and stays away. The instance and its server stay.
    servers = processes_in(disk)
    hold.write_text("One variable")
    tab.say("Make it blue")
    tab.expect_chat("Make it blue", "One variable", is_busy=True)
    cluster.kill(leader := cluster.leader())
    hold.unlink()
    tab.expect_turn(*color_turn("blue"))
    tab.expect_preview("Low Tide Bakery", ["Today"], BLUE)
    tab.reload()
    tab.expect_preview("Low Tide Bakery", ["Today"], BLUE)
    assert processes_in(disk) == servers
    cluster.restart(leader)

    # After a deploy with a short idle time, the key leaves when its page is closed. An uncommitted file returns too.
    tab.expect_output("echo draft | tee notes.txt", "draft")
    start_worker(bed, "coder-3", CODER_IDLE="3s")
    end(bed.processes["coder-2"], signal.SIGTERM, PATIENCE)
    tab.reload()
    tab.page.goto("about:blank")
    until("the end of Vite", PATIENCE, lambda: not processes_in(disk))
    until("the idle key", PATIENCE, lambda: "idle" in cluster.ask("key", "get", "project/bakery")["left"]["text"])
    tab.reload()
    tab.expect_preview("Low Tide Bakery", ["Today"], BLUE)
    log = "Make the site blue Make a page for a bakery Make the site green Start the site"
    tab.expect_output("git log --format=%s; git status --short; cat notes.txt", f"{log} ?? notes.txt draft")

    # Another project has its own conversation, files and server.
    other = Tab(chromium, port, "other")
    other.expect_chat()
    other.expect_preview("A new site", [], GRAY)


def test_the_agent_repairs_a_server_that_it_has_broken(bed: Testbed, chromium: Browser) -> None:
    disk = bed.directory / "disk"
    start_worker(bed, "coder-5")
    tab = Tab(chromium, start_backend(bed), "broken")
    tab.expect_preview("A new site", [], GRAY)
    tab.say("Break the server")
    edit = ["I'll leave out a brace.", "write_file vite.config.js"]
    tab.expect_turn("Break the server", *edit, "The dev server will fail at its next start.")

    # The key leaves memory. Its next instance has no server, but it has its conversation.
    tab.page.goto("about:blank")
    bed.cluster.ask("key", "release", "project/broken")
    until("the end of Vite", PATIENCE, lambda: not processes_in(disk))
    with tab.page.expect_response(lambda answer: answer.status == 502) as refused:
        tab.page.goto(tab.url)
    assert "vite.config.js" not in refused.value.text()  # the page has only a ticket
    tab.expect_chat()

    tab.say("Repair it")
    search = ["I'll see what the dev server says.", "read_server_output", "It can't load its settings."]
    edit = ["read_file vite.config.js", "A brace is missing.", "write_file vite.config.js"]
    tab.expect_turn("Repair it", *search, *edit, "I have repaired the settings. Reload the preview.")
    tab.page.screenshot(path=bed.directory / "repaired.png")
    with tab.connecting():
        tab.page.get_by_role("button", name="Reload").click()
    tab.expect_preview("A new site", [], GRAY)


def test_make_coder_starts_everything(bed: Testbed, chromium: Browser) -> None:
    data, port = bed.directory / "data", bed.cluster.base_port + 30
    flags = f"ARGS=--data-dir {data} --nodes 1 --base-port {port + 1}"
    unrelated = set(processes_in(EXAMPLE))
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "LIMPET_BIN")}

    def start_example() -> subprocess.Popen[bytes]:
        (bed.directory / "make.log").unlink(missing_ok=True)
        make = start(
            bed.directory / "make.log", environment | {"CODER_PORT": str(port)}, "make", "coder", flags, cwd=ROOT
        )
        until("the backend", 600, lambda: make.poll() is not None or f"http://localhost:{port}" in bed.log("make"))
        assert make.poll() is None, bed.log("make")
        return make

    def press_ctrl_c(make: subprocess.Popen[bytes]) -> None:
        signal_group(make, signal.SIGINT)
        make.wait(PATIENCE)
        until("the end of all programs", PATIENCE, lambda: {*processes_in(data), *processes_in(EXAMPLE)} <= unrelated)

    make = start_example()
    try:
        tab = Tab(chromium, port, "site")
        tab.reload()
        tab.say("Add opening hours")
        edit = ["read_file index.html", "Visitors expect the hours at the end.", "write_file index.html"]
        opening = ["Add opening hours", "I'll look for a good place on the page."]
        tab.expect_turn(*opening, *edit, commit("Add opening hours"), "The opening hours are on the page.")
        tab.expect_preview("A new site", ["Opening hours"], GRAY)

        # The worker is killed during a command, as the terminal suggests. The command ends, and isn't repeated.
        # The lock that it leaves, as a killed git does, must not block the later Undo.
        command = "echo once >> count; touch .git/index.lock; sleep 3600"
        tab.say(f"Run {command}")
        until("the command", PATIENCE, lambda: any(is_ours(pid, "sleep\0003600") for pid in processes_in(data)))
        os.kill(int(re.findall(r"kill -9 (\d+)", bed.log("make"))[-1]), signal.SIGKILL)
        answer = "That command was interrupted. It may have had an effect, so I won't repeat it."
        tab.expect_turn(f"Run {command}", f"run_command {command}Interrupted.", answer)
        assert not any(is_ours(pid, "sleep") for pid in processes_in(data))
        tab.expect_output("cat count", "once")

        # A failed command shows its error.
        tab.say("Run exit 3")
        failure = "run_command exit 3The command has failed with status 3."
        tab.expect_turn("Run exit 3", failure, "That step has gone wrong, so I stop here.")

        # Stop ends a command, so the next message needn't wait for it.
        tab.say("Run sleep 3600")
        until("the command", PATIENCE, lambda: any(is_ours(pid, "sleep\0003600") for pid in processes_in(data)))
        tab.page.get_by_role("button", name="Stop").click()
        tab.expect_turn("Run sleep 3600", "run_command sleep 3600The command was stopped.")

        # With --data-dir, the project survives the whole cluster.
        press_ctrl_c(make)
        assert "ended with status" not in bed.log("make")
        make = start_example()
        tab.reload()
        tab.expect_preview("A new site", ["Opening hours"], GRAY)
        tab.say("Undo")
        undo = ["run_command git log -2 --format=%s", "run_command git reset --hard HEAD~"]
        tab.expect_turn("Undo", *undo, 'I have taken back "Add opening hours".')
        tab.expect_preview("A new site", [], GRAY)
    finally:
        press_ctrl_c(make)


def test_make_coder_reports_a_port_that_is_taken(bed: Testbed) -> None:
    port = start_backend(bed)
    flags = f"ARGS=--data-dir {bed.directory / 'data'} --nodes 1 --base-port {port + 1}"
    make = start(bed.directory / "make.log", os.environ | {"CODER_PORT": str(port)}, "make", "coder", flags, cwd=ROOT)
    try:
        until("the advice", 600, lambda: "set CODER_PORT" in bed.log("make"))
        worker = int(re.findall(r"kill -9 (\d+)", bed.log("make"))[-1])
        until("the end of the worker", PATIENCE, lambda: not is_ours(worker, "coder.py"))
        until("the report of the end", PATIENCE, lambda: "no code serves" in bed.log("make"))
        assert "ended with status 1" in bed.log("make")
    finally:
        signal_group(make, signal.SIGINT)
        make.wait(PATIENCE)


def test_a_variable_selects_a_real_model(bed: Testbed, chromium: Browser) -> None:
    port = bed.cluster.base_port + 31
    bed.start_server("model", ROOT / "examples/conversation/fake_model.py", port)
    api = {"OPENAI_BASE_URL": f"http://127.0.0.1:{port}/v1", "OPENAI_API_KEY": "fake"}
    start_worker(bed, "coder-4", CODER_MODEL="openai-chat:gpt-4o", **api)
    tab = Tab(chromium, start_backend(bed), "real")
    tab.say("<b>hi</b>")
    tab.expect_turn("<b>hi</b>", re.compile("^You said: <b>hi</b>\nThat is your message number 1"))


def test_the_backend_refuses_other_hosts_and_bad_names(bed: Testbed, chromium: Browser) -> None:
    port, page = start_backend(bed), chromium.new_page()
    page.goto(f"http://other.test:{port}")
    expect(page.get_by_role("alert")).to_contain_text("must be localhost", timeout=PATIENCE * 1000)
    page.goto(f"http://localhost:{port}/?project=<i>a/b")
    expect(page.get_by_role("alert")).to_contain_text("the project is '<i>a/b'", timeout=PATIENCE * 1000)


def test_the_worker_has_at_most_100_lines() -> None:
    assert len((EXAMPLE / "coder.py").read_text().splitlines()) <= 100
