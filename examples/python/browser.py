"""Browsers that stay logged in between runs.

"browser.py worker NAME" starts a worker, and "browser.py" uses a browser in several runs.
"""

import sys
import uuid

from hatchet_sdk import ConcurrencyStrategy, Context, Hatchet, WorkerLabel
from pydantic import BaseModel


class Visit(BaseModel):
    session: str
    page: str


class FreedKey(BaseModel):
    key: str


class Browser:
    """A fake browser that is logged in."""

    def __init__(self, fence: str) -> None:
        self.fence = fence
        self.pages = ["/login"]


hatchet = Hatchet()
browsers: dict[str, Browser] = {}  # in the memory of this worker, by session

BY_SESSION = ConcurrencyStrategy(
    name="limpet.key.browser",  # the space of the keys is "browser"
    is_tenant_scoped=True,
    expression="input.session",  # the key
    max_runs=1,
    strategy="GROUP_ROUND_ROBIN",
)


@hatchet.task(name="visit", concurrency=BY_SESSION, input_validator=Visit)
def visit(input: Visit, ctx: Context) -> dict[str, list[str]]:
    fence = ctx.additional_metadata["limpet.pin.fence"]
    browser = browsers.get(input.session)
    if browser is None or browser.fence != fence:  # missing or stale
        browser = browsers[input.session] = Browser(fence)
    browser.pages.append(input.page)
    return {"pages": browser.pages}


@hatchet.task(name="browser-free", input_validator=FreedKey)
def free(input: FreedKey, ctx: Context) -> dict[str, int]:
    browsers.pop(input.key, None)
    return {"browsers": len(browsers)}


def main() -> None:
    session = str(uuid.uuid4())
    for page in ["/orders", "/orders/17", "/logout"]:
        metadata = {"limpet.release": "true"} if page == "/logout" else {}
        print(*visit.run(Visit(session=session, page=page), additional_metadata=metadata)["pages"])


if __name__ == "__main__":
    if sys.argv[1:2] == ["worker"]:
        labels = [WorkerLabel(key="limpet.key.browser", value="max=20 idle=1h free=browser-free")]
        hatchet.worker(sys.argv[2], workflows=[visit, free], labels=labels).start()
    else:
        main()
