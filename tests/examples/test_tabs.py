"""Three tabs of Chromium call and watch one key with tickets, while workers and nodes are replaced or killed."""

import contextlib
import itertools
import signal
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import Browser, Page, Request
from processes import signal_group, until
from testbed import ROOT, Testbed

from cluster import NODES, Cluster

pytestmark = pytest.mark.tabs

WORKER = Path(__file__).with_name("tabs_worker.py")
FILES = {
    "/": ("text/html", Path(__file__).with_name("tabs.html")),
    "/limpet.mjs": ("text/javascript", ROOT / "sdk/typescript/browser/limpet.mjs"),
}
# The life of each user's tickets. The stream of "long" ends only if its node does.
LIVES = {"long": "1h", "short": "4s", "plain": "15s"}
PATIENCE = 120  # seconds for any step


def create_ticket(cluster: Cluster, user: str) -> dict[str, str]:
    methods = ["add", "fail", "hang", "count", "snapshot"]
    request = {"class": "room", "key": "lobby", "user": user, "methods": methods, "watch": True, "ttl": LIVES[user]}
    return cluster.call("tickets", request)


@pytest.fixture(autouse=True)
def empty_room(cluster: Cluster) -> None:
    cluster.ask_text("key", "delete", "--all", "room", "--yes")


@pytest.fixture
def port(cluster: Cluster) -> Iterator[int]:
    """Starts a backend that serves the page and its tickets, and returns its port."""

    class Backend(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            if url.path == "/ticket":
                kind, body = "text/plain", create_ticket(cluster, dict(parse_qsl(url.query))["user"])["ticket"]
            elif url.path in FILES:
                kind, body = FILES[url.path][0], FILES[url.path][1].read_text()
            else:
                return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Type", kind)
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *arguments: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Backend) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


class Tabs:
    """The tabs share a profile, and so the six connections that Chromium opens to a host."""

    def __init__(self, chromium: Browser, port: int) -> None:
        self.context = chromium.new_context(base_url=f"http://127.0.0.1:{port}")
        self.context.set_default_timeout(PATIENCE * 1000)
        self.pages: dict[str, Page] = {}
        self.broken_streams: list[str] = []  # the user of each
        self.faults: list[tuple[str, float, float, list[str]]] = []  # name, start and end in ms, broken streams

    def open(self, user: str) -> None:
        def record(request: Request) -> None:
            if "/watch/" in request.url and request.failure != "net::ERR_ABORTED":
                self.broken_streams.append(user)

        page = self.pages[user] = self.context.new_page()
        page.on("requestfailed", record)
        page.goto(f"/?user={user}")
        page.wait_for_function("window.tab?.isWatching")
        page.evaluate("tab.startCalls()")

    def await_progress(self) -> None:
        """Waits until each tab has completed five more calls, and has seen their events."""
        targets = {user: page.evaluate("tab.added.length") + 4 for user, page in self.pages.items()}
        for user, page in self.pages.items():
            seen = "([user, n]) => tab.events.includes(`${user} ${tab.added[n]} second`) || tab.problems.length"
            page.wait_for_function(seen, arg=[user, targets[user]], polling=100)
            assert page.evaluate("tab.problems") == [], user

    @contextlib.contextmanager
    def fault(self, name: str) -> Iterator[None]:
        self.await_progress()
        start, broken = time.time() * 1000, len(self.broken_streams)
        yield
        self.await_progress()
        self.faults.append((name, start, time.time() * 1000, sorted(set(self.broken_streams[broken:]))))

    def print_pauses(self) -> None:
        """Prints each tab's longest time between two events during each fault."""
        arrivals = {user: page.evaluate("tab.arrivals") for user, page in self.pages.items()}
        for name, start, end, broken in self.faults:
            pauses = [
                f"{user} {max(b - a for a, b in itertools.pairwise(times) if start < b <= end) / 1000:.1f} s"
                for user, times in arrivals.items()
            ]
            print(f"{name}: {', '.join(pauses)}; broken streams: {', '.join(broken) or 'none'}")


def test_each_tab_sees_each_event_once_and_in_order(bed: Testbed, chromium: Browser, port: int) -> None:
    cluster, tabs = bed.cluster, Tabs(chromium, port)
    bed.start_workers(["old-1", "old-2"], WORKER)
    for user in LIVES:  # The later tabs load the state while the earlier ones change it.
        tabs.open(user)

    with tabs.fault("no fault"):
        bed.start_workers(["new-1", "new-2"], WORKER)

    with tabs.fault("deploy"):
        old = [bed.processes["old-1"], bed.processes["old-2"]]
        for process in old:
            process.terminate()
        assert [process.wait(PATIENCE) for process in old] == [0, 0]

    with tabs.fault("killed worker"):
        tabs.pages["long"].evaluate("() => { tab.hanging = tab.call('hang'); }")
        killed = until("the call that hangs", PATIENCE, lambda: (bed.directory / "hanging").read_text() or None, 0.02)
        signal_group(bed.processes[killed], signal.SIGKILL)
        tabs.pages["long"].evaluate("tab.hanging")
    (survivor,) = {"new-1", "new-2"} - {killed}

    def kill(node: int, role: str) -> None:
        with tabs.fault(f"killed node-{node} ({role})"):
            cluster.kill(node)
        cluster.restart(node)
        until(f"node-{node}", PATIENCE, lambda: all(n["healthy"] for n in cluster.ask("cluster", "status")["nodes"]))

    kill(cluster.leader(), "leader")
    tabs.broken_streams.clear()
    for node in NODES:  # The balancer chooses a tab's node, so all nodes take turns.
        if node == cluster.leader():
            cluster.ask_text("cluster", "transfer-leader")
        kill(node, "follower")
    assert "long" in tabs.broken_streams

    for user in ("short", "plain"):
        tabs.pages[user].wait_for_function("tab.tickets >= 3", polling=100)
    for page in tabs.pages.values():
        page.evaluate("tab.stopCalls()")
    stored = cluster.call("state/room/lobby")["state"]["events"]

    expected = [f"hang on {survivor}"]
    for user, page in tabs.pages.items():
        page.wait_for_function("(last) => tab.events.includes(last)", arg=stored[-1], polling=100)
        tab = page.evaluate("({ ...tab, hanging: null })")
        print(f"{user}: {len(tab['events'])} events, {len(tab['arrivals'])} of them live; ", end="")
        print(f"{len(tab['added'])} completed and {tab['failed']} failed calls; {tab['tickets']} tickets")
        assert tab["problems"] == []
        assert tab["events"] == stored, user
        assert tab["failed"] > 0
        own = [f"{user} {n} {part}" for n in tab["added"] for part in ("first", "second")]
        assert [event for event in stored if event.startswith(f"{user} ")] == own
        expected += own
    assert sorted(stored) == sorted(expected), "a failed call or a killed attempt has left an event"
    tabs.print_pauses()


# Returns whether a page can call with fetch and with the client, and watch with EventSource.
TRY_TICKET = """async ({ ticket, url }) => {
  const request = { method: 'POST', headers: { Authorization: `Bearer ${ticket}` }, body: '"fetch"' };
  const room = (await import('/limpet.mjs')).connect(() => ticket, { retryForMs: 0 });
  return [
    await fetch(`${url}/api/v1/call/room/lobby/add`, request).then((response) => response.ok, () => false),
    await room.call('add', 'client').then(() => true, () => false),
    await new Promise((resolve) => {
      const source = new EventSource(`${url}/api/v1/watch/room/lobby?ticket=${ticket}`);
      source.addEventListener('start', () => resolve(true));
      source.onerror = () => resolve(false);
    }),
  ];
}"""


def test_a_page_from_another_origin_is_refused(bed: Testbed, chromium: Browser, port: int) -> None:
    bed.start_workers(["origin"], WORKER)
    ticket, page = create_ticket(bed.cluster, "long"), chromium.new_page()
    for host, is_allowed in [("other.test", False), ("localhost", True)]:
        page.goto(f"http://{host}:{port}/limpet.mjs")
        assert page.evaluate(TRY_TICKET, ticket) == [is_allowed] * 3, host
    events, _ = bed.call("room/lobby/snapshot")
    assert events == ["long fetch first", "long fetch second", "long client first", "long client second"]


# Follows one call in three ways until its first ticket has expired, and then cancels it.
FOLLOW_CALL = """async () => {
  let tickets = 0;
  const getTicket = () => (tickets++, fetch('/ticket?user=short').then((response) => response.text()));
  const room = (await import('/limpet.mjs')).connect(getTicket, { retryForMs: 0 });
  let watched = '', streamed = '';
  await room.watch({ onCall: (call) => (watched = call.text) }).ready;
  const call = await room.start('count');
  const waited = call.result().catch((error) => error.code);
  try {
    for await (const { text } of call) {
      streamed += text;
      if (text === '60 ') await call.cancel();
    }
  } catch (error) {
    while (!watched.includes(' 60 ')) await new Promise((resolve) => setTimeout(resolve, 20));
    return { texts: [streamed, watched], codes: [error.code, await waited], tickets };
  }
}"""


def test_a_call_outlives_its_ticket(bed: Testbed, chromium: Browser, port: int) -> None:
    bed.start_workers(["counter"], WORKER)
    page = chromium.new_page()
    page.goto(f"http://127.0.0.1:{port}/limpet.mjs")
    seen = page.evaluate(FOLLOW_CALL)
    assert [text.split()[:61] for text in seen["texts"]] == [[str(n) for n in range(61)]] * 2
    assert seen["codes"] == ["limpet.cancelled"] * 2
    assert seen["tickets"] > 1


def test_a_tab_loads_again_after_its_key_is_deleted(bed: Testbed, chromium: Browser, port: int) -> None:
    bed.start_workers(["deleted"], WORKER)
    bed.call("room/lobby/add", "before")
    page = chromium.new_page()
    page.set_default_timeout(PATIENCE * 1000)
    page.goto(f"http://127.0.0.1:{port}/?user=long")
    page.wait_for_function("window.tab?.isWatching")
    assert page.evaluate("tab.events.at(-1)") == "None before second"
    bed.cluster.ask_text("key", "delete", "room/lobby", "--yes")
    page.wait_for_function("tab.events.length === 0")
    bed.call("room/lobby/add", "after")
    page.wait_for_function("tab.events.length >= 2")
    assert page.evaluate("[tab.problems, tab.events]") == [["reset"], ["None after first", "None after second"]]
