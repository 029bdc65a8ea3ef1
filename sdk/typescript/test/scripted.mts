import type { TestContext } from 'node:test';
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';

// biome-ignore lint/suspicious/noExplicitAny: the tests use states of all shapes
export type Loose = any;

/** Action is the body of a method. */
export type Action = (self: Loose) => unknown;

/** scripted starts a fake cluster with a stored class whose methods run the functions that a test passes. */
export function scripted(state: Loose, load?: Action) {
  const actions: Action[] = [];
  class Cart extends Stored<object> {
    override load() {
      load?.(this);
    }
    override close() {} // with a hook, the fake reloads the state only when a test asks for it
    run(index: number) {
      return actions[index]?.(this);
    }
    peek(index: number) {
      return this.run(index);
    }
    once(index: number) {
      return this.run(index);
    }
    retried(index: number) {
      return this.run(index);
    }
  }
  if (!load) Reflect.deleteProperty(Cart.prototype, 'load');
  const app = new App();
  const methods = { peek: { shared: true }, once: { atMostOnce: true }, retried: { retries: 1 } };
  const carts = app.stateful(Cart, { state, methods });
  const cluster = new FakeCluster(app);
  const register = (action: Action) => actions.push(action) - 1;
  return {
    carts,
    cluster,
    register,
    run: (key: string, action: Action): Promise<Loose> => carts.key(key).run(register(action)),
    peek: (key: string, action: Action): Promise<Loose> => carts.key(key).peek(register(action)),
    read: (key: string): Promise<Loose> => carts.readState(key),
    /** Returns all stored fields, also those that the class doesn't know. */
    async stored(key: string): Promise<Loose> {
      const { stored: fields } = await (app as Loose).fake.readState((app as Loose).definitions[0], key);
      return Object.fromEntries([...fields].map(([name, json]) => [name, JSON.parse(json)]));
    },
  };
}

/** captureWarnings collects the lines that a fake cluster prints. */
export function captureWarnings(t: TestContext): string[] {
  const lines: string[] = [];
  t.mock.method(console, 'error', (line: string) => lines.push(line));
  return lines;
}

export function fail(): never {
  throw new Error('no');
}
