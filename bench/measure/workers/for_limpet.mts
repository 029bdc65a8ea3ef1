// Limpet's TypeScript worker for `make peer-bench`.
import { App, Stateful, Stored, step } from 'limpet';

type Message = { n: number };

const stepsPerCall = 10;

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

class Steps extends Stateful {
  async run({ n }: Message): Promise<number> {
    for (let i = 0; i < stepsPerCall; i++) n = await step('identity', () => n);
    return n;
  }
}

const app = new App();
app.stateful(Echo, { idle: '24h' });
app.stateful(Counter, { idle: '24h', state: { count: 0 } });
app.stateful(Steps, { idle: '24h' });
await app.worker('peer-bench', { slots: Number(process.env.SLOTS) }).start();
