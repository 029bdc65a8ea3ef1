import limpet
from pydantic import BaseModel

app = limpet.App()


class People(BaseModel):
    present: list[str] = []
    recent: list[str] = []  # the users who have called since the last sweep


@app.stateful()
class Lobby(limpet.Stored[People]):
    async def here(self) -> list[str]:
        user = limpet.current_user() or "guest"
        if not self.state.present:
            self.timer("sweep", after="30s").sweep()
        if user not in self.state.recent:
            self.state.recent.append(user)
        if user not in self.state.present:
            self.state.present.append(user)
            self.publish(self.state.present)
        return self.state.present

    @limpet.method(timer_only=True)  # two early sweeps would remove everybody
    async def sweep(self) -> None:
        staying = [user for user in self.state.present if user in self.state.recent]
        if staying != self.state.present:
            self.publish(staying)
        self.state = People(present=staying)
        if staying:
            self.timer("sweep", after="30s").sweep()


if __name__ == "__main__":
    app.worker("lobbies").start()
