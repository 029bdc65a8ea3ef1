"""Uses web frameworks at the ports of keys, in Chromium and behind nginx: `make trial NAME=frameworks`.

pytest collects this file only by its name. Each case's directory in .cache/frameworks/frameworks keeps its screenshots.
"""

import contextlib
import functools
import http.client
import os
import random
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import frameworks_worker
import pytest
from conftest import WAIT_SECONDS
from frameworks_worker import PASSWORD, PROJECTS, QUIET, SERVERS, USER, Local, Public
from limpet import blocking
from PIL import Image
from playwright.sync_api import Browser, Frame, Page, Response, expect, sync_playwright
from worker import CHROMIUM

HERE = Path(__file__).parent
MANUAL = HERE.parents[2] / "docs/cluster/proxy.md"
APP_ORIGIN, PORT_DOMAIN = "https://app.example.com", "example-ports.com"
LISTENERS = ("grpc", "peer", "gossip", "http", "browser", "nginx")
PICTURE_PIXELS = 360  # in each direction; the file stays under the 512 KiB that SvelteKit accepts

expect.set_options(timeout=WAIT_SECONDS * 1000)


@dataclass
class Site:
    """A node behind nginx, and its worker. `home` contains the projects and the logs."""

    home: Path
    addresses: dict[str, str]


def run_limpet(*arguments: str) -> str:
    return subprocess.check_output([os.environ["LIMPET_BIN"], *arguments], text=True)


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out while waiting until {what}"
        time.sleep(0.2)


@contextlib.contextmanager
def run_process(log: Path, *command: str | Path, **env: str) -> Iterator[None]:
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=log.parent, env=os.environ | env, stdout=output, stderr=output)
    with process:
        try:
            yield
        finally:
            process.terminate()


def reserve_address(sockets: contextlib.ExitStack) -> str:
    """Returns an address that refuses connections until `sockets` is closed, and is free afterwards."""
    reserved = sockets.enter_context(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


def configure_nginx(addresses: dict[str, str]) -> str:
    """Returns the manual's configuration for browsers with the trial's addresses, and a site that frames its query."""
    blocks = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    # The trial's node has no TLS. Only the server for browsers keeps it.
    tls = r"^.*(_ssl_|ssl_protocols|proxy\.(crt|key)).*\n|(?<=7077|8888) ssl|(?<=_pass (grpc|http))s"
    text = re.sub(tls, "", "".join(blocks), flags=re.MULTILINE)
    text = re.sub(r"10\.0\.0\.\d:8889", addresses["browser"], text)
    text = re.sub(r"10\.0\.0\.\d:7077", addresses["grpc"], text)
    text = re.sub(r"10\.0\.0\.\d:8888", addresses["http"], text)
    text = re.sub(r"listen (7077|8888)", r"listen unix:\1.socket", text)
    text = text.replace("listen 443", f"listen {addresses['nginx']}")
    assert "10.0.0." not in text, f"{MANUAL.name} has an address that the trial doesn't replace"
    temporary = "".join(f"{name}_temp_path temp;" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    return f"""daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; {temporary} {text}
            server {{
                listen {addresses["nginx"]};
                server_name {urlsplit(APP_ORIGIN).hostname};
                ssl_certificate browsers.crt;
                ssl_certificate_key browsers.key;
                default_type text/html;
                return 200 '<h2>Another site</h2><iframe name=preview width=1200 height=900 src="$args"></iframe>';
            }}
        }}"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    home = tmp_path_factory.mktemp("site", numbered=False)
    with contextlib.ExitStack() as sockets:
        addresses = {name: reserve_address(sockets) for name in LISTENERS}
    site = Site(home, addresses)
    (home / "nginx.conf").write_text(configure_nginx(addresses))
    certify = "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=trial -keyout browsers.key -out browsers.crt"
    subprocess.run(certify.split(), cwd=home, check=True, capture_output=True)
    node = [os.environ["LIMPET_BIN"], "server", "--dev", "--name=node-1", "--data-dir=node"]
    node += [f"--{name}={address}" for name, address in addresses.items() if name != "nginx"]
    node += [
        "--browser-url=https://live.example.com",
        f"--browser-origins={APP_ORIGIN}",
        f"--port-domain={PORT_DOMAIN}",
    ]

    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(run_process(home / "node.log", *node))
        cleanup.enter_context(run_process(home / "nginx.log", "nginx", "-p", home, "-e", "stderr", "-c", "nginx.conf"))
        wait_until((token := home / "node/admin.token").exists, "the node has written its token")
        patch = cleanup.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("HATCHET_CLIENT_TOKEN", token.read_text().strip())
        patch.setenv("HATCHET_CLIENT_TLS_STRATEGY", "none")
        # Next.js would ignore the trial's node_modules if HOME were beside it.
        env = {
            "HOME": cleanup.enter_context(tempfile.TemporaryDirectory()),
            "CLOSED_PROXY": f"http://{reserve_address(cleanup)}",
        }
        cleanup.enter_context(run_process(home / "worker.log", sys.executable, frameworks_worker.__file__, **env))
        wait_until(lambda: "frameworks" in run_limpet("worker", "list"), "the worker has connected")
        yield site


@pytest.fixture(scope="module")
def browser(site: Site) -> Iterator[Browser]:
    """A browser that blocks the cookies of third parties. The manual's names lead to nginx, and others nowhere."""
    nginx = site.addresses["nginx"]
    rules = f"MAP *.{PORT_DOMAIN}:443 {nginx}, MAP {urlsplit(APP_ORIGIN).hostname}:443 {nginx}, MAP * ~NOTFOUND"
    arguments = [f"--host-resolver-rules={rules}", "--ignore-certificate-errors", "--test-third-party-cookie-phaseout"]
    arguments += ["--disable-features="]  # replaces Playwright's list, which turns off the partitioning of storage
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which(CHROMIUM), args=arguments)


@functools.cache
def create_project(name: str, directory: Path) -> None:
    def run(command: str) -> None:
        subprocess.run(command, shell=True, cwd=directory, env=os.environ | QUIET, stdin=subprocess.DEVNULL, check=True)

    directory.mkdir()
    run(PROJECTS[name].generate)
    shutil.copytree(HERE / "frameworks" / name, directory, dirs_exist_ok=True)
    run(PROJECTS[name].build)


@pytest.fixture(scope="module", params=SERVERS)
def name(request: pytest.FixtureRequest, site: Site) -> Iterator[str]:
    """The name of a server whose project exists. The server runs from its first request until its last case ends."""
    server = SERVERS[request.param]
    create_project(server.project, site.home / f"{server.project}_app")
    yield request.param
    key = f"{server.address}/{request.param}"
    (site.home / f"{request.param}.log").write_text(run_limpet("key", "logs", key, "--port", "web"))
    run_limpet("key", "release", key)


@pytest.fixture
def page(browser: Browser, tmp_path: Path) -> Iterator[Page]:
    with browser.new_context(viewport={"width": 1280, "height": 1000}) as context:
        context.set_default_timeout(WAIT_SECONDS * 1000)
        page = context.new_page()
        page.on("console", lambda message: print(message.text))  # pytest shows the lines after a failure
        page.on("response", print_answer)
        yield page
        page.screenshot(path=tmp_path / "last.png")


def print_answer(answer: Response) -> None:
    if answer.status >= 300 or answer.request.method != "GET":
        headers = {name: value for name, value in answer.headers.items() if name in ("location", "limpet-error")}
        milliseconds = answer.request.timing["responseStart"]
        print(answer.status, answer.request.method, answer.url[:160], headers, f"after {milliseconds:.0f} ms")


def open_frame(page: Page, url: str) -> Frame:
    page.goto(f"{APP_ORIGIN}/?{url}")
    frame = page.frame("preview")
    assert frame
    expect(frame.locator("input[type=password]")).to_be_visible()
    cookies = frame.evaluate("document.cookie = 'third=party; SameSite=None; Secure', document.cookie")
    assert "third=party" not in cookies, "the browser doesn't block the cookies of third parties"
    return frame


def log_in(frame: Frame) -> None:
    expect(frame.locator("input[type=password]")).to_be_visible()
    frame.get_by_role("textbox").first.fill(USER)
    frame.locator("input[type=password]").fill(PASSWORD)
    frame.get_by_role("button", name=re.compile("(log|sign) ?in", re.IGNORECASE)).click()
    expect(frame.get_by_text(f"Hello, {USER}.")).to_be_visible()


def save_note(frame: Frame, picture: Path) -> None:
    Image.frombytes("RGB", (PICTURE_PIXELS, PICTURE_PIXELS), random.randbytes(3 * PICTURE_PIXELS**2)).save(picture)
    frame.get_by_role("textbox").first.fill("Grüße")
    frame.locator("input[type=file]").first.set_input_files(picture)
    frame.get_by_role("button", name=re.compile("Save|Create Note")).click()
    expect(frame.get_by_text(f"Grüße: {picture.stat().st_size} bytes")).to_be_visible()


def wait_for_scripts(page: Page, addresses: list[str]) -> None:
    """Waits until the list of the page's requests stops growing. A page misses an edit while it loads its modules."""
    count = 0
    while count < len(addresses):
        count = len(addresses)
        page.wait_for_timeout(2000)


def reload(frame: Frame) -> str:
    """Reloads a page as its own script would, and returns the new content."""
    with frame.expect_navigation():
        frame.evaluate("setTimeout(() => location.reload())")
    return frame.content()


@pytest.mark.parametrize("place", ["tab", "iframe"])
def test_page(site: Site, name: str, place: str, page: Page, tmp_path: Path) -> None:
    server = SERVERS[name]
    url = blocking.create_url(Public if server.address == "public" else Local, name, "web", user=USER)
    addresses: list[str] = []
    refusals: list[str] = []
    page.on("request", lambda request: addresses.append(request.url))
    page.on("websocket", lambda socket: addresses.append(socket.url))
    page.on("response", lambda answer: answer.status < 400 or refusals.append(f"{answer.status} {answer.url}"))
    if place == "tab":
        page.goto(url)
    frame = page.main_frame if place == "tab" else open_frame(page, url)

    log_in(frame)
    save_note(frame, tmp_path / "upload.png")
    if PROJECTS[server.project].shows_upload:
        is_shown = f"[...document.images].some(image => image.complete && image.naturalWidth == {PICTURE_PIXELS})"
        wait_until(lambda: frame.evaluate(is_shown), "the page shows the picture")
    page.screenshot(path=tmp_path / "saved.png")
    frame.get_by_text("Log out").click()
    log_in(frame)
    assert [refusal for refusal in refusals if not refusal.endswith("/favicon.ico")] == []

    if server.edit:
        wait_for_scripts(page, addresses)
        source, heading = site.home / f"{server.project}_app" / server.edit, f"Edition {place}"
        source.write_text(re.sub(r"Edition \w+", heading, source.read_text()))
        if not server.updates_page:
            wait_until(lambda: heading in reload(frame), "the server has noticed the edit")
        expect(frame.get_by_role("heading", name=heading)).to_be_visible()

    # The page has asked for no local address, and for nothing without TLS.
    assert [address for address in addresses if not re.match(r"(https|wss)://(?!localhost|127\.)|blob:", address)] == []


def test_redirect_stays_under_the_prefix(site: Site, name: str) -> None:
    server = SERVERS[name]
    start, end = PROJECTS[server.project].redirect
    base = f"http://{site.addresses['http']}/api/v1/port/{server.address}/{name}/web"

    def get(url: str) -> http.client.HTTPResponse:
        headers = {"Authorization": f"Bearer {os.environ['HATCHET_CLIENT_TOKEN']}", "Accept": "text/html"}
        connection = http.client.HTTPConnection(site.addresses["http"], timeout=WAIT_SECONDS)
        connection.request("GET", url.removeprefix(f"http://{site.addresses['http']}"), headers=headers)
        answer = connection.getresponse()
        print(url, answer.status, answer.headers, answer.read()[:1000])
        connection.close()
        return answer

    target = urljoin(base + start, get(base + start).headers["Location"])
    assert target == base + end
    assert get(target).status == 200
