// A worker's class whose constructor starts work that fails without a key. The worker is created, but never started.
import { stat } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { App, Stateful } from 'limpet';
import { Target } from '../../dist/cluster/target.js';

class Restless extends Stateful {
  ready = this.#connect().then(() => 'connected');
  poller = setInterval(() => this.key, 1).unref();

  constructor() {
    super();
    void Promise.reject(new Error('at once'));
    process.nextTick(() => this.key);
    setImmediate(() => this.key);
    stat('.', () => this.key);
  }

  async #connect() {
    await sleep(1);
    void sleep(1).then(() => this.key);
    setTimeout(async () => this.key);
    return this.key;
  }

  look() {}
}

const app = Object.assign(new App(), { target: new Target({ settings: JSON.parse(process.env.SETTINGS) }) });
app.stateful(Restless);
app.worker('restless');
for (let round = 0; round < 10; round++) await sleep(2);
console.log('survived');
if (process.env.CRASH) throw new Error('no error of the trial');
