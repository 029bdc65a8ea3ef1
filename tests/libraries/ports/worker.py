"""The worker of the trials of ports. Each class starts one program in a directory under HOME."""

import os
import sys
from pathlib import Path

import limpet

app = limpet.App()

CHROMIUM = os.environ.get("CHROMIUM", "chromium")


@app.stateful
class Preview(limpet.Stateful):
    web = limpet.Port()

    async def load(self) -> None:
        command = ["vite", "--host", "127.0.0.1", "--port", str(self.web.number), "--strictPort"]
        await self.web.start(command, cwd=Path.home() / self.key)


@app.stateful
class Shop(limpet.Stateful):
    """A front end whose server passes some paths on to the key's second port."""

    web = limpet.Port()
    api = limpet.Port()

    async def load(self) -> None:
        await self.api.start([sys.executable, Path(__file__).with_name("server.py")], cwd=Path.home())
        command = ["vite", "--host", "127.0.0.1", "--port", str(self.web.number), "--strictPort"]
        await self.web.start(command, cwd=Path.home() / self.key, env={"API_PORT": str(self.api.number)})


@app.stateful
class Notebook(limpet.Stateful):
    web = limpet.Port()

    async def load(self) -> None:
        command = ["jupyter", "lab", "--ip=127.0.0.1", f"--port={self.web.number}", "--port-retries=0", "--no-browser"]
        command += ["--allow-root", "--IdentityProvider.token="]  # Limpet checks the ticket instead
        # These options only keep the trial away from the internet.
        command += ["--LabApp.news_url=None", "--LabApp.extension_manager=readonly"]
        command += ["--LabApp.check_for_updates_class=jupyterlab.NeverCheckForUpdate"]
        await self.web.start(command, cwd=Path.home() / self.key)


@app.stateful
class Browser(limpet.Stateful):
    devtools = limpet.Port()

    async def load(self) -> None:
        command = [CHROMIUM, "--headless", f"--remote-debugging-port={self.devtools.number}"]
        command += [f"--user-data-dir={Path.home() / self.key}"]
        command += ["--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND"]  # for root, and without the internet
        await self.devtools.start(command)


@app.stateful
class Service(limpet.Stateful):
    web = limpet.Port()

    async def load(self) -> None:
        await self.web.start([sys.executable, Path(__file__).with_name("server.py")], cwd=Path.home())

    async def echo(self, number: int) -> int:
        return number


if __name__ == "__main__":
    app.worker("ports").start()
