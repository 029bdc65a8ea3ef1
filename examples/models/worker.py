"""A llama-server for each model. "worker.py NAME MEGABYTES" starts a worker that has this much memory for models."""

import argparse
import asyncio
import os
import shutil

import aiohttp
import catalog
import limpet

THREADS = os.environ.get("MODEL_THREADS", "1")

app = limpet.App()


@app.stateful(idle="30m")
class Model(limpet.Stateful):
    memory = limpet.Resource(catalog.estimate_megabytes)
    api = limpet.Port(grace="2m")  # An evicted model has this time to finish its answers.

    async def load(self) -> None:
        command = ["llama-server", "--model", str(catalog.find_file(self.key)), "--alias", self.key]
        command += ["--host", "127.0.0.1", "--port", str(self.api.number), "--threads", THREADS]
        # These limits keep the server within its amount. By default, its cache of prompts grows to 8 GiB.
        command += ["--ctx-size", "2048", "--parallel", "1", "--cache-ram", "0"]
        await self.api.start(command)
        await self._wait_for_weights()

    async def _wait_for_weights(self) -> None:
        """llama-server listens before it has read the model, and answers with 503 until then."""
        async with aiohttp.ClientSession() as session:
            while True:
                try:
                    async with session.get(f"http://127.0.0.1:{self.api.number}/health") as answer:
                        if answer.ok:
                            return
                except aiohttp.ClientConnectionError:
                    raise OSError(f"llama-server has ended while it read {catalog.find_file(self.key)}") from None
                await asyncio.sleep(0.05)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Starts a worker that runs a llama-server for each of its models.")
    parser.add_argument("name", help="name of the worker")
    parser.add_argument("megabytes", type=int, help="memory for all models of this worker")
    arguments = parser.parse_args()
    if not shutil.which("llama-server"):
        parser.error("llama-server is not on the PATH: install llama.cpp")
    if not catalog.list_models():
        parser.error(f"{catalog.DIRECTORY} has no .gguf file: run convert.py, or set MODELS to another directory")
    app.worker(arguments.name, resources={"memory": arguments.megabytes}).start()
