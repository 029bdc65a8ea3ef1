"""A worker whose timers pay once. The bank is a file with one line for each payment: its key and its step's ID."""

import os
from datetime import timedelta
from pathlib import Path

import limpet

app = limpet.App()


def pay(key: str) -> None:
    with Path(os.environ["STORE"], "bank").open("a") as bank:
        bank.write(f"{key} {limpet.step_id()}\n")


@app.stateful()
class Invoice(limpet.Stored[dict[str, str]]):
    async def charge(self) -> None:
        if int(self.key) >= int(Path(os.environ["STORE"], "payable").read_text()):
            raise limpet.RetryAfterError("its turn hasn't come", after=timedelta(seconds=2))
        try:
            await limpet.current_call().step("pay", pay, self.key, at_most_once=True)
            self.state["status"] = "paid"
        except limpet.StepInterrupted:
            self.state["status"] = "interrupted"

    async def status(self) -> str:
        return self.state.get("status", "open")
