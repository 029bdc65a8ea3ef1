import { App, currentCall, Stored } from 'limpet';

class Lobby extends Stored<{ present: string[]; recent: string[] }> {
  here() {
    const user = currentCall().user ?? 'guest';
    const { present, recent } = this.state;
    if (present.length === 0) this.timer('sweep', { after: '30s' }).sweep();
    if (!recent.includes(user)) recent.push(user);
    if (!present.includes(user)) {
      present.push(user);
      this.publish(present);
    }
    return present;
  }

  sweep() {
    const staying = this.state.present.filter((user) => this.state.recent.includes(user));
    if (staying.length < this.state.present.length) this.publish(staying);
    this.state = { present: staying, recent: [] };
    if (staying.length > 0) this.timer('sweep', { after: '30s' }).sweep();
  }
}

export const app = new App();
export const lobbies = app.stateful(Lobby, {
  state: { present: [], recent: [] },
  methods: { sweep: { timerOnly: true } },
});
