"""A logged-in Chromium for each customer of a shop. "shopper.py NAME" starts a worker."""

import hashlib
import json
import os
import shutil
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import limpet
from playwright.async_api import async_playwright

SHOP = os.environ.get("SHOP_URL", "http://127.0.0.1:8001")
PASSWORD = os.environ.get("SHOP_PASSWORD", "secret")
CHROMIUM = shutil.which(os.environ.get("CHROMIUM", "chromium"))
COOKIES = Path("cookies")

app = limpet.App()


@app.stateful(max_keys=5, idle="10m")
class Shopper(limpet.Stateful):
    async def load(self) -> None:
        self.cleanup = AsyncExitStack()
        playwright = await self.cleanup.enter_async_context(async_playwright())
        # Chromium must outlive Ctrl-C, because save needs it.
        browser = await playwright.chromium.launch(executable_path=CHROMIUM, handle_sigint=False, handle_sigterm=False)
        self.cleanup.push_async_callback(browser.close)

        self.file = COOKIES / f"{hashlib.sha256(self.key.encode()).hexdigest()}.json"  # A key can contain "../".
        self.page = await browser.new_page(storage_state=self.file if self.file.exists() else None)
        await self.page.goto(SHOP)
        if self.page.url.endswith("/login"):
            await self.page.get_by_label("Name").fill(self.key)
            await self.page.get_by_label("Password").fill(PASSWORD)
            await self.page.get_by_role("button", name="Log in").click()
            await self.page.get_by_role("heading", name="Basket").wait_for(timeout=10_000)

    async def save(self) -> None:
        COOKIES.mkdir(mode=0o700, exist_ok=True)
        draft = self.file.with_suffix(f".{self.fence}")
        draft.write_text(json.dumps(await self.page.context.storage_state()))
        draft.replace(self.file)  # The next worker never reads half a file.

    async def close(self) -> None:
        await self.cleanup.aclose()

    async def add(self, item: str) -> list[str]:
        await self._reopen_after_crash()
        await self.page.get_by_label("Item").fill(item)
        await self.page.get_by_role("button", name="Add").click()
        return await self.basket()

    async def basket(self) -> list[str]:
        await self._reopen_after_crash()
        await self.page.wait_for_load_state()
        items: list[str] = await self.page.get_by_role("listitem").all_inner_texts()
        return items

    async def _reopen_after_crash(self) -> None:
        if self.page.is_closed():
            await self.close()
            await self.load()


if __name__ == "__main__":
    if not CHROMIUM:
        sys.exit("Chromium was not found: install it, or set CHROMIUM to the path of the program")
    app.worker(sys.argv[1] if sys.argv[1:] else "shopper").start()
