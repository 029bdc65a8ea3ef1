"""The worker of folder_trial.py, whose keys have git checkouts: `python folder_worker.py NAME`.

Each call raises a counter in the checkout and in the stored state. The file is written first, so a lower counter in the
file proves that the files are older. The directory in STORE has the repository "origin", and the list of all clones.
"""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import limpet
from pydantic import BaseModel

app = limpet.App()


class Count(BaseModel):
    count: int = 0


class Visit(BaseModel):
    path: Path
    in_file: int
    in_state: int


class Checkout(limpet.Stored[Count]):
    folder: limpet.Folder

    async def load(self) -> None:
        if self.folder.is_new:
            store = Path(os.environ["STORE"])
            with (store / "clones").open("a") as clones:
                clones.write(f"{type(self).__name__}/{self.key}\n")
            # git refuses a directory that isn't empty.
            command = ["git", "clone", "--quiet", "--no-hardlinks", store / "origin", self.folder.path]
            await asyncio.to_thread(subprocess.run, command, check=True)
            (self.folder.path / "counter").write_text(str(self.state.count))

    async def visit(self) -> Visit:
        file = self.folder.path / "counter"
        visit = Visit(path=self.folder.path, in_file=int(file.read_text()), in_state=self.state.count)
        self.state.count = max(visit.in_file, visit.in_state) + 1
        file.write_text(str(self.state.count))
        return visit


@app.stateful(idle="3s")
class Soft(Checkout):
    folder = limpet.Folder(sticky="SOFT", wait=os.environ.get("WAIT"))


@app.stateful(idle="3s")
class Hard(Checkout):
    folder = limpet.Folder(sticky="HARD")


if __name__ == "__main__":
    app.worker(sys.argv[1]).start()
