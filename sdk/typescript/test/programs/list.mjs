// The TypeScript worker of the lab's scenario "classes": list.mjs NAME KIND STORE_URL
// faults/lab/classes_worker.go and classes_stored_worker.go describe the methods, and classes_store.go the store.

import { setTimeout as sleep } from 'node:timers/promises';
import { App, Stateful, Stored, StoredList } from 'limpet';

const [name, kind, store] = process.argv.slice(2);

class List extends Stateful {
  values = [];

  async load() {
    const stored = await this.#post('/load');
    this.values = stored.list;
    if (kind !== 'no-last-call' && stored.last_call) this.lastCall = stored.last_call;
  }

  async save() {
    await this.#post('/save', { list: this.values, last_call: this.lastCall });
  }

  async #post(path, state) {
    const body = JSON.stringify({ worker: name, class: 'typescript', key: this.key, fence: this.fence, ...state });
    const response = await fetch(store + path, { method: 'POST', body, signal: AbortSignal.timeout(4000) });
    const text = await response.text();
    if (!response.ok) throw new Error(`the store has answered ${response.status}`);
    return JSON.parse(text);
  }

  async read() {
    return { list: this.values };
  }

  async append({ value }) {
    this.values.push(value);
    return { list: this.values };
  }

  async relay({ value, to }) {
    this.values.push(value);
    const other = await lists.key(to).append({ value });
    return { list: this.values, other: other.list };
  }

  async follow({ value, next, pause_ms }) {
    this.values.push(value);
    await sleep(pause_ms);
    const call = await lists.key(this.key).append.start({ value: next });
    return { list: this.values, run: call.runId };
  }
}

const hookMs = 30;
const [recentPeriod, recentKept, lastCount] = [8, 4, 3]; // see faults/history/stored_lists.go

class StoredValues extends Stored {
  items = new StoredList();
  recent = new StoredList();
  #phase = 'loading';
  #running = 0;

  async load() {
    await sleep(hookMs);
    this.#phase = 'open';
  }

  async close() {
    this.#phase = 'closed';
    await sleep(hookMs);
  }

  #result() {
    return { list: this.state.list, process: `typescript/${process.pid}`, fence: this.fence };
  }

  /** Adds the last of the values to the stored lists. */
  #appendItem(values) {
    this.items.append(values.at(-1));
    if (values.length % recentPeriod === 0) {
      this.recent.clear();
      this.recent.extend(values.slice(-recentKept));
    } else {
      this.recent.append(values.at(-1));
    }
  }

  async #readItems() {
    const { length } = this.items;
    const items = [];
    for await (const item of this.items) items.push(item);
    return { length, items, last: await this.recent.last(lastCount), recent: await this.recent.read(0, length) };
  }

  /** Appends the value, and shows it to shared calls until rest has returned further fields of the result. */
  async #add(value, rest) {
    this.state.list.push(value);
    this.#appendItem(this.state.list);
    this.#running = value;
    try {
      return { ...(await rest?.()), ...this.#result(), stored: await this.#readItems() };
    } finally {
      this.#running = 0;
    }
  }

  async read() {
    return { ...this.#result(), stored: await this.#readItems() };
  }

  async append({ value }) {
    return this.#add(value);
  }

  async relay({ value, to }) {
    return this.#add(value, async () => ({ other: (await lists.key(to).append({ value })).list }));
  }

  async follow({ value, next, pause_ms }) {
    return this.#add(value, async () => {
      await sleep(pause_ms);
      const call = await lists.key(this.key).append.start({ value: next });
      return { run: call.runId };
    });
  }

  async remind({ value, next, child, fails, pause_ms = 0, sleep_ms = 0 }) {
    return this.#add(value, async () => {
      this.timer(String(next), { after: `${pause_ms}ms` }).append({ value: next });
      if (child) await lists.key(this.key).append.start({ value: child });
      await sleep(sleep_ms);
      if (fails) throw new Error('the client has asked for this failure');
    });
  }

  async peek({ pause_ms = 0, sleep_ms = 0 }) {
    const firstPhase = this.#phase;
    await sleep(pause_ms);
    const result = { ...this.#result(), running: this.#running };
    await sleep(sleep_ms);
    return { ...result, phases: [firstPhase, this.#phase], stored: await this.#readItems() };
  }
}

const app = new App();
const read = { timeout: '3s', retries: 2 };
const saved = { ...read, save: true };
const options = { name: 'typescript', idle: '10s' };
const lists =
  kind === 'stored'
    ? app.stateful(StoredValues, {
        ...options,
        state: { list: [] },
        methods: {
          read,
          append: read,
          relay: read,
          follow: read,
          remind: { timeout: '1s', retries: 1 },
          peek: { ...read, shared: true },
        },
      })
    : app.stateful(List, {
        ...options,
        saves: 'onLeave',
        fenced: true,
        methods: { read, append: saved, relay: saved, follow: saved },
      });

await app.worker(name, { drainTimeout: '10s' }).start();
