"""The copies of stored errors, with the real errors of HTTP clients."""

import asyncio
import dataclasses
import http.client
import http.server
import json
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, ClassVar

import aiohttp
import httpx
import limpet
import pytest
import requests
import stripe
import tenacity
from limpet._instances._step_error import encode_error, rebuild_error
from scripted import keys_of

KEY = "sk_test_hidden1"
HEADERS = {"Authorization": f"Bearer {KEY}"}
ADVICE = "catch the error inside the step's function"


class Declining(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "/hang-up" in self.path:
            return
        error = {"type": "card_error", "code": "card_declined", "message": "Your card was declined."}
        body = json.dumps({"error": error | {"payment_intent": {"client_secret": "pi_hidden2"}}}).encode()
        self.send_response(402)
        for header in ("Content-Length", str(len(body))), ("Request-Id", "req_1"), ("Set-Cookie", "id=hidden3"):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with http.server.HTTPServer(("127.0.0.1", 0), Declining) as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("no_proxy", "*")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def with_httpx(url: str) -> None:
    httpx.get(url, headers=HEADERS).raise_for_status()


def with_requests(url: str) -> None:
    requests.get(url, headers=HEADERS).raise_for_status()


def with_urllib(url: str) -> None:
    urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS))


async def with_aiohttp(url: str) -> None:
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.get(url, headers=HEADERS)


def with_stripe(url: str) -> None:
    client = stripe.StripeClient(KEY, base_addresses={"api": url.rstrip("/")}, max_network_retries=0)
    client.v1.payment_intents.create({"amount": 900, "currency": "eur"})


STRIPE_MEMBERS = ["code", "http_status", "request_id", "user_message"]
CLIENTS = [
    (with_httpx, "", httpx.HTTPStatusError, ["response", "request"], []),
    (with_httpx, "hang-up", httpx.RemoteProtocolError, ["request"], []),
    (with_requests, "", requests.HTTPError, ["response", "request"], []),
    (with_requests, "hang-up", requests.ConnectionError, ["request"], ["response"]),
    (with_urllib, "", urllib.error.HTTPError, ["headers", "read", "fp"], ["code", "reason"]),
    (with_urllib, "hang-up", http.client.RemoteDisconnected, [], []),
    (with_aiohttp, "", aiohttp.ClientResponseError, ["request_info", "headers"], ["status", "message"]),
    (with_stripe, "", stripe.CardError, ["error"], STRIPE_MEMBERS),
    (with_stripe, "hang-up", stripe.APIConnectionError, [], [*STRIPE_MEMBERS, "should_retry"]),
]


async def pay_with_fallback(get: Any, url: str, cls: Any, **options: bool) -> tuple[Exception, list[Exception], str]:
    """Kills the worker after the fallback. Returns the original, the error of each attempt, and all stored text."""
    originals, errors = [], []

    async def card() -> None:
        try:
            await (get(url) if get is with_aiohttp else limpet.to_thread(get, url))
        except Exception as error:
            originals.append(error)
            raise

    async def method(_: Any) -> None:
        with pytest.raises(cls) as caught:
            await limpet.step("card", card, **options)
        errors.append(caught.value)
        await limpet.step("wallet", asyncio.sleep, 0)

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("wallet")
        await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
    [original] = originals
    assert len(errors) == 2
    return original, errors, repr(run.steps.load())


@pytest.mark.parametrize("at_most_once", [False, True])
@pytest.mark.parametrize(("get", "path", "cls", "lost", "kept"), CLIENTS)
async def test_each_attempt_gets_the_copy_and_the_log_has_the_original(
    url: str, get: Any, path: str, cls: Any, lost: list[str], kept: list[str], at_most_once: bool, caplog: Any
) -> None:
    original, copies, stored = await pay_with_fallback(get, url + path, cls, at_most_once=at_most_once)
    [line] = caplog.messages
    assert "'card' has failed" in line and "Traceback" in line and str(original) in line
    assert "hidden" not in stored
    for copy in copies:
        assert (str(copy), type(copy).__name__) == (str(original), type(original).__name__)
        assert (copy.__cause__, copy.__context__, isinstance(copy, limpet.StepError)) == (None, None, False)
        assert [getattr(copy, name) for name in kept] == [getattr(original, name) for name in kept]
        for name in lost:
            assert hasattr(original, name) and not hasattr(copy, name)
            with pytest.raises(AttributeError, match=f"{name!r}.*copy of a step's error.*{ADVICE}"):
                getattr(copy, name)


@pytest.mark.parametrize("get", [with_httpx, with_requests, with_urllib, with_aiohttp])
async def test_key_in_a_url_is_not_stored(url: str, get: Any) -> None:
    _, _, stored = await pay_with_fallback(get, f"{url}?city=rome&api_key={KEY}&key={KEY}", Exception)
    assert "hidden" not in stored and (get is with_urllib or "city=rome&api_key=***" in stored)


@pytest.mark.parametrize("retry", [True, False])
async def test_tenacity_retries_a_step_with_one_id(url: str, retry: bool) -> None:
    ids = []

    def charge() -> str:
        ids.append(limpet.step_id())
        if len(ids) < 3:
            with_stripe(url)
        return "paid"

    @tenacity.retry(retry=tenacity.retry_if_exception_type(stripe.CardError), stop=tenacity.stop_after_attempt(5))
    async def method(_: Any) -> str:
        return await limpet.step("card", charge, retry=retry)

    async with keys_of(dict) as keys:
        if retry:
            keys.cluster.kill_worker_after_step("card")
            assert await keys.run(method) == "paid"
        else:
            with pytest.raises(limpet.CallError, match="pass retry=True"):
                await keys.run(method)
        [(_, run, _)] = keys.cluster._runs.values()
    assert (ids, run.steps.errors) == ([ids[0]] * (3 if retry else 1), {})


@pytest.mark.parametrize("place", ["inside", "around"])
async def test_fallback_after_tenacity_has_given_up_is_taken_again(url: str, place: str) -> None:
    tries, retrying = [], tenacity.retry(stop=tenacity.stop_after_attempt(3))

    async def charge() -> None:
        tries.append(1)
        await limpet.to_thread(with_httpx, url)

    async def take() -> None:
        await limpet.step("card", retrying(charge) if place == "inside" else charge, retry=True)

    async def method(_: Any) -> None:
        with pytest.raises(tenacity.RetryError):
            await (take if place == "inside" else retrying(take))()
        await limpet.step("wallet", asyncio.sleep, 0)

    async with keys_of(dict) as keys:
        keys.cluster.kill_worker_after_step("wallet")
        await keys.run(method)
    assert len(tries) == 3


def test_errors_of_the_previous_release_are_read() -> None:
    classes = [["httpx", "HTTPStatusError"], ["httpx", "HTTPError"], ["builtins", "Exception"]]
    details = {"classes": classes, "missing": "_request, response", "arguments": ["402"], "attributes": {"n": 1}}
    stored = {"message": "402", "final": False, "type": "HTTPStatusError", "python": details}
    copy: Any = rebuild_error(json.dumps(stored), "HTTPStatusError: 402")
    assert (isinstance(copy, httpx.HTTPStatusError), str(copy), copy.n) == (True, "402", 1)
    assert not hasattr(copy, "response")


def test_stored_error_of_urllib_without_its_missing_parts_raises_no_key_error() -> None:
    stored = json.loads(encode_error(urllib.error.HTTPError("url", 402, "no", {}, None)).json)
    del stored["python"]["missing"]
    with pytest.raises(AttributeError, match=ADVICE):
        rebuild_error(json.dumps(stored), "").read()


class Detailed(Exception):
    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)


class Slotted(Exception):
    __slots__ = ["status"]

    def __init__(self) -> None:
        self.status = 402


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    status: int


def with_context(error: Exception) -> Exception:
    error.__cause__ = error.__context__ = OSError(object())
    error.add_note("a note")
    return error


class Registered(Exception):
    """As in some API clients, each subclass registers itself for its status."""

    by_status: ClassVar[dict[int, type[Exception]]] = {}
    status = 0

    def __init_subclass__(cls) -> None:
        cls.by_status[cls.status] = cls

    def __init__(self, message: str) -> None:
        self._message = message

    def __str__(self) -> str:
        return self._message


class NotFound(Registered):
    status = 404


def local_error() -> Exception:
    class Local(Exception):
        pass

    return Local()


@pytest.mark.parametrize(
    ("error", "missing"),
    [
        (with_context(ValueError("no", 5)), ""),
        (TimeoutError(), ""),
        (FileNotFoundError(2, "No such file", "a.txt"), ""),
        (json.JSONDecodeError("bad", "{", 1), ""),
        (limpet.AppError("sold_out", "no"), ""),
        (limpet.CallError("run", "FAILED", "no"), ""),
        (limpet.RetryAfterError("later", after=timedelta(seconds=7)), ""),
        (limpet.StateError("full", "limpet.state_limit"), ""),
        (Frozen(402), ""),
        (Detailed(body={"codes": [1, None]}), ""),
        (Detailed(status=402, pair=(1, 2)), "pair"),
        (Detailed(_token="secret"), "_token"),
        (Detailed(body="x" * 300_000, status=402), "body"),
        (Detailed(api_key="secret", max_tokens=5), "api_key"),
        (Detailed(headers={"X-Api-Key": "secret"}, pairs=[["Authorization", "secret"]]), ""),
        (ValueError("no route to postgres://ann:secret@db/shop"), ""),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), ""),
        (Slotted(), ""),
        (KeyError((1, 2)), ""),
        (ValueError("x" * 200_000), ""),
        (ExceptionGroup("two", [ValueError()]), ""),
    ],
)
def test_copy_has_the_class_and_names_what_it_lacks(error: Exception, missing: str) -> None:
    encoded = encode_error(error)
    assert json.loads(encoded.json)["python"]["missing"] == missing and "secret" not in "".join(encoded)
    copy = rebuild_error(*encoded)
    assert isinstance(copy, type(error)) and not isinstance(copy, limpet.StepError)
    assert str(copy) == str(error)[:16_384].replace("ann:secret", "***") or isinstance(error, Detailed)
    again = rebuild_error(*encode_error(copy))  # an outer step stores the copy
    assert (type(again).__mro__[1:], str(again), vars(again)) == (type(copy).__mro__[1:], str(copy), vars(copy))


def test_class_that_cannot_be_rebuilt_becomes_a_step_error() -> None:
    copy = rebuild_error(*encode_error(local_error()))
    for one in copy, rebuild_error(*encode_error(copy)):
        assert isinstance(one, limpet.StepError) and type(one).__name__ == "Local"


def test_group_and_slots_keep_their_content() -> None:
    copy: Any = rebuild_error(*encode_error(ExceptionGroup("two", [Slotted(), ExceptionGroup("one", [KeyError("a")])])))
    assert copy.exceptions[0].status == 402 and copy.subgroup(KeyError).exceptions[0].exceptions[0].args == ("a",)


@pytest.mark.parametrize("at_most_once", [False, True])
async def test_copy_does_not_enter_a_registry_of_subclasses(at_most_once: bool) -> None:
    async def fetch(message: str) -> None:
        raise Registered.by_status[404](message)

    async def fetch_twice(_: object) -> list[str]:
        messages = []
        for message in "first", "second":
            try:
                await limpet.step(f"fetch {message}", fetch, message, at_most_once=at_most_once)
            except NotFound as error:
                messages.append(str(error))
        return messages

    async with keys_of(dict) as keys:
        assert await keys.run(fetch_twice) == ["first", "second"]
    assert Registered.by_status == {404: NotFound}
