"""Uses unchanged programs at the ports of keys, through a node that must relay: `make trial NAME=ports`.

pytest collects this file only by its name. Each trial's directory in .cache/ports/programs keeps its screenshot.
"""

import json
import os
import random
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import openai
import pytest
from conftest import BROWSER_PORT_OFFSET, WAIT_SECONDS, Trial
from limpet import blocking
from playwright.sync_api import Page, expect, sync_playwright
from worker import CHROMIUM, Notebook, Preview, Shop

expect.set_options(timeout=WAIT_SECONDS * 1000)

INDEX = '<!doctype html><h1></h1><input aria-label="Draft"><script type="module" src="/main.js"></script>'
MAIN = "document.querySelector('h1').textContent = '{}'; import.meta.hot.accept();"


@pytest.fixture
def page(trial: Trial) -> Iterator[Page]:
    """A tab in which the host names of ports lead to the entry node, and other names lead nowhere."""
    rules = f"MAP *.localhost {trial.address(trial.entry_node, BROWSER_PORT_OFFSET)}, MAP * ~NOTFOUND"
    with sync_playwright() as playwright:
        program = shutil.which(CHROMIUM)
        page = playwright.chromium.launch(executable_path=program, args=[f"--host-resolver-rules={rules}"]).new_page()
        page.set_default_timeout(WAIT_SECONDS * 1000)
        page.on("console", lambda message: print(message.text))  # pytest shows the lines after a failure
        page.on("response", lambda answer: answer.status < 400 or print(answer.status, answer.url))
        yield page
        page.screenshot(path=trial.home / "page.png")


def test_vite_replaces_a_module_without_reloading_the_page(trial: Trial, page: Page) -> None:
    (project := trial.home / "shop").mkdir()
    (project / "index.html").write_text(INDEX)
    (project / "main.js").write_text(MAIN.format("Before the edit"))
    sockets: list[str] = []
    page.on("websocket", lambda socket: sockets.append(socket.url))

    with page.expect_console_message(lambda message: message.text == "[vite] connected."):
        page.goto(url := blocking.create_url(Preview, "shop", "web", user="ada"))
    expect(page.get_by_role("heading")).to_have_text("Before the edit")
    page.get_by_label("Draft").fill("A reload would clear this")
    (project / "main.js").write_text(MAIN.format("After the edit"))

    expect(page.get_by_role("heading")).to_have_text("After the edit")
    assert page.get_by_label("Draft").input_value() == "A reload would clear this"
    # If its WebSocket fails, Vite connects directly to its port, which would work on this machine.
    assert [urlsplit(socket).netloc for socket in sockets] == [urlsplit(url).netloc]


def test_page_reaches_its_second_port_through_vite(trial: Trial, page: Page) -> None:
    manual = (Path(__file__).parents[3] / "docs/classes/web-servers.md").read_text()
    [config] = re.findall(r"```js\n(// vite\.config\.js\n.*?)```", manual, re.DOTALL)
    (project := trial.home / "shop").mkdir()
    (project / "vite.config.js").write_text(config)
    (project / "index.html").write_text("<!doctype html><h1>Shop</h1>")

    page.goto(blocking.create_url(Shop, "shop", "web", user="ada"))
    expect(page.get_by_role("heading")).to_have_text("Shop")
    url, user = page.evaluate("fetch('/api/login', { method: 'POST' }).then(async (r) => [r.url, await r.text()])")
    assert (url, user) == (urljoin(page.url, "/api/user"), "ada")


def test_jupyter_keeps_its_kernel_when_the_page_is_reloaded(trial: Trial, page: Page) -> None:
    def run_last_cell(code: str) -> None:
        page.get_by_text("Python 3 (ipykernel) | Idle").wait_for()
        page.locator(".jp-Notebook .jp-Cell .cm-content").last.fill(code)
        page.keyboard.press("Shift+Enter")

    (trial.home / "study").mkdir()
    page.goto(blocking.create_url(Notebook, "study", "web", user="ada"))
    page.locator(".jp-LauncherCard[data-category=Notebook]").click()
    run_last_cell("answer = 6 * 7; answer")
    expect(page.locator(".jp-OutputArea-output")).to_have_text(["42"])
    page.keyboard.press("Control+s")
    with page.expect_response(lambda answer: answer.request.method == "PUT" and "/api/contents/" in answer.url):
        page.get_by_role("button", name="Rename").click()  # keeps the name, and saves

    page.goto(urljoin(page.url, "/lab/tree/Untitled.ipynb"))
    run_last_cell("answer + 1")
    expect(page.locator(".jp-OutputArea-output")).to_have_text(["42", "43"])
    expect(page.locator(".jp-DirListing-itemText")).to_have_text(["Untitled.ipynb"])


def test_playwright_drives_the_chromium_of_a_key(trial: Trial) -> None:
    # Chromium's answer names its port on the worker's machine. Only the path is of use to a caller.
    with trial.open("browser/ada/devtools/json/version") as answer:
        path = urlsplit(json.load(answer)["webSocketDebuggerUrl"]).path
    url = trial.url(f"browser/ada/devtools{path}").replace("http", "ws", 1)

    with sync_playwright() as playwright:
        browser = playwright.chromium.connect_over_cdp(url, headers=trial.headers)
        page = browser.contexts[0].new_page()
        page.set_content("<button onclick='this.textContent = `Clicked`'>Click</button>")
        page.get_by_role("button").click()
        page.screenshot(path=trial.home / "page.png")
        browser.close()  # only disconnects

        browser = playwright.chromium.connect_over_cdp(url, headers=trial.headers)
        assert "Clicked" in [page.inner_text("body") for page in browser.contexts[0].pages]


def test_git_pushes_and_clones(trial: Trial) -> None:
    def git(*arguments: str) -> None:
        settings = [f"http.extraHeader=Authorization: Bearer {trial.token}", "user.name=Ada", "user.email=ada@test"]
        command = ["git", *(word for setting in settings for word in ("-c", setting)), *arguments]
        env = {"PATH": os.environ["PATH"], "GIT_TERMINAL_PROMPT": "0"}
        subprocess.run(command, cwd=trial.home, env=env, check=True, timeout=WAIT_SECONDS)

    url, data = trial.url("service/ada/web/git/shop.git"), random.randbytes(20_000_000)
    git("init", "--bare", "shop.git")
    git("clone", url, "first")
    (trial.home / "first/data").write_bytes(data)
    git("-C", "first", "add", "data")
    git("-C", "first", "commit", "--message=Add data")
    git("-C", "first", "push", "origin", "HEAD")
    git("clone", url, "second")

    assert (trial.home / "second/data").read_bytes() == data
    assert "chunked" in (trial.home / "encodings").read_text().split()


def test_openai_client_gets_each_token_while_the_answer_is_open(trial: Trial) -> None:
    client = openai.OpenAI(base_url=trial.url("service/ada/web/v1"), api_key=trial.token, timeout=WAIT_SECONDS)
    stream = client.chat.completions.create(model="parrot", messages=[{"role": "user", "content": "Hi"}], stream=True)
    # The server gets a word only after the client has read the previous word, so any buffering would block the trial.
    for word in ["Each", " token", " arrives", " alone."]:
        trial.open("service/ada/web/words", word.encode()).close()
        assert next(stream).choices[0].delta.content == word
    trial.open("service/ada/web/words", b"").close()
    assert list(stream) == []
