// Limpet's TypeScript worker for `make peer-bench`.
import { setTimeout as sleep } from 'node:timers/promises';
import { App, currentCall, Stateful, Stored } from 'limpet';

type Message = { n: number };

const stepsPerCall = 10;
const tokenIntervalMs = 20;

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
    for (let i = 0; i < stepsPerCall; i++) n = await currentCall().step('identity', () => n);
    return n;
  }
}

class Answer extends Stateful {
  async run({ n }: Message): Promise<void> {
    const start = Date.now();
    await this.stream(String(start));
    for (let i = 1; i < n; i++) {
      const waitMs = start + i * tokenIntervalMs - Date.now();
      if (waitMs > 0) await sleep(waitMs);
      await this.stream(` ${i}`);
    }
  }
}

const app = new App();
app.stateful(Echo, { idle: '24h' });
app.stateful(Counter, { idle: '24h', state: { count: 0 } });
app.stateful(Steps, { idle: '24h' });
app.stateful(Answer, { idle: '24h' });
await app.worker('peer-bench', { slots: Number(process.env.SLOTS) }).start();
