// Limpet's TypeScript worker for `make peer-bench`.
import { App, Stateful, Stored } from 'limpet';

type Message = { n: number };

class Echo extends Stateful {
  async run(message: Message): Promise<number> {
    return message.n;
  }
}

class Counter extends Stored<{ count: number }> {
  async run(message: Message): Promise<number> {
    this.state.count += message.n;
    return this.state.count;
  }
}

const app = new App();
app.stateful(Echo, { idle: '24h' });
app.stateful(Counter, { idle: '24h', state: { count: 0 } });
await app.worker('peer-bench', { slots: Number(process.env.SLOTS) }).start();
