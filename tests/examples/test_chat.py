import asyncio
import os
import shutil
import signal
import sys
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, Response, expect, sync_playwright
from processes import end, signal_group, until
from testbed import CHAT, CHAT_WORKER, Testbed

sys.path.insert(0, str(CHAT))

import model

expect.set_options(timeout=120_000)


def web_port(bed: Testbed) -> int:
    return bed.cluster.base_port + 30


@pytest.fixture
def page(bed: Testbed) -> Iterator[Page]:
    bed.start_server("web", CHAT / "web.py", web_port(bed))
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which(os.environ.get("CHROMIUM", "chromium")))
        page = browser.new_page(base_url=f"http://127.0.0.1:{web_port(bed)}")
        page.set_default_timeout(120_000)
        yield page
        browser.close()


def send(page: Page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    page.get_by_role("button", name="Send").click()


@pytest.mark.model
def test_the_cache_does_not_change_the_answers_of_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model, "ANSWER_TOKENS", 4)

    def answer(session: model.Session, *texts: str) -> str:
        messages = [{"role": ("user", "assistant")[n % 2], "content": text} for n, text in enumerate(texts)]

        async def join() -> str:
            return "".join([piece async for piece in session.answer(messages)])

        return asyncio.run(join())

    session = model.Session()
    first = answer(session, "My name is Ada.")
    assert first and session.reused == 0
    # The first history continues the cache, and the second one differs from it.
    for history in [("My name is Ada.", first, "What is my name?"), ("My name is Bob.", first, "What is my name?")]:
        assert answer(session, *history) == answer(model.Session(), *history)
        assert session.reused > 0

    monkeypatch.setattr(model, "PROMPT_TOKENS", 60)
    assert answer(session, *["Hello"] * 20, "What is 1 + 1?") == answer(model.Session(), "What is 1 + 1?")


@pytest.mark.model
def test_chat_with_the_model(bed: Testbed, page: Page) -> None:
    bed.start_workers(["model"], CHAT / "chat.py", CHAT_ANSWER_TOKENS="5")
    first = bed.call("chat/ada/say", {"text": "My name is Ada."})
    second = bed.call("chat/ada/say", {"text": "What is my name?"})
    assert (first["turn"], first["cached_tokens"], second["turn"]) == (1, 0, 2)
    assert second["cached_tokens"] > 0 and "Ada" in second["text"]

    responses: list[Response] = []
    page.on("response", lambda response: responses.append(response))
    page.goto("/")
    send(page, "Hello!")
    expect(page.get_by_role("status")).to_contain_text("Turn 1")
    shown = page.locator("#log p").all_text_contents()
    assert shown[0] == "Hello!" and shown[1]
    token = bed.cluster.file_env()["HATCHET_CLIENT_TOKEN"]
    assert token not in str([page.content(), *((r.all_headers(), r.request.all_headers()) for r in responses)])

    page.reload()
    expect(page.locator("#log p")).to_have_text(shown)
    page.context.clear_cookies()
    send(page, "Who am I?")
    expect(page.locator(".error")).to_have_count(1)
    page.reload()
    expect(page.get_by_role("button", name="Send")).to_be_enabled()
    expect(page.locator("#log p")).to_have_count(0)


def test_the_page_survives_a_broken_stream_and_a_killed_worker(bed: Testbed, page: Page) -> None:
    markup = "<img/src=x><b>é\u2028😀</b>"
    bed.start_workers(["first"], CHAT_WORKER, "echo")
    page.goto("/")
    send(page, f"{markup} wait end")
    answer = page.locator(".assistant")
    expect(answer).to_have_text(f"first: {markup}")

    end(bed.processes["web"], signal.SIGKILL)
    expect(page.get_by_role("status")).to_contain_text("Reconnecting")
    with page.expect_response("**/say") as resumed:
        bed.start_server("web", CHAT / "web.py", web_port(bed))
    assert resumed.value.request.headers["last-event-id"]

    signal_group(bed.processes["first"], signal.SIGKILL)
    bed.start_workers(["second"], CHAT_WORKER, "echo")
    expect(answer).to_have_text(f"second: {markup}")
    (bed.directory / "go").touch()
    expect(page.get_by_role("status")).to_contain_text("Turn 1")

    for _ in range(2):
        expect(page.locator("#log p")).to_have_text([f"{markup} wait end", f"second: {markup} wait end"])
        expect(page.locator("#log p *")).to_have_count(0)
        page.reload()


def test_stop_keeps_the_partial_answer_and_spares_the_next_answer(bed: Testbed, page: Page) -> None:
    bed.start_workers(["echo"], CHAT_WORKER, "echo")
    page.goto("/")
    stop, answer, go = page.get_by_role("button", name="Stop"), page.locator(".assistant").last, bed.directory / "go"
    expect(stop).to_be_disabled()
    send(page, "one wait never")
    expect(answer).to_have_text("echo: one")
    with page.expect_response("**/stop") as stopped:
        stop.click()
    until(
        "the result of stop",
        60,
        lambda: bed.cluster.ask("run", "list", "--workflow", "chat.stop", "--status", "completed") or None,
    )
    go.touch()
    expect(page.get_by_role("status")).to_contain_text("Turn 1")
    expect(stop).to_be_disabled()

    # The same request arrives again during the next answer.
    go.unlink()
    send(page, "two wait end")
    expect(answer).to_have_text("echo: two")
    assert "COMPLETED" in page.request.post("/stop", data=stopped.value.request.post_data_buffer).text()
    go.touch()
    expect(page.get_by_role("status")).to_contain_text("Turn 2")

    page.reload()
    expect(page.locator("#log p")).to_have_text(
        ["one wait never", "echo: one wait", "two wait end", "echo: two wait end"]
    )
