import type { TestContext } from 'node:test';
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';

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
  const input = z.number(); // for calls with a ticket
  const methods = {
    run: { input },
    peek: { input, shared: true },
    once: { input, atMostOnce: true },
    retried: { input, retries: 1 },
  };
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

/** captureWarnings collects the lines that a fake cluster prints. It passes the originals of steps' errors to `originals`. */
export function captureWarnings(t: TestContext, originals: string[] = []): string[] {
  const lines: string[] = [];
  t.mock.method(console, 'error', (line: string) => {
    if (!line.includes('ExperimentalWarning')) (line.includes(' has thrown an error: ') ? originals : lines).push(line);
  });
  return lines;
}

export function fail(): never {
  throw new Error('no');
}

/** bank records effects. `refuseOnce` fails only at its first use, as a card does whose limit is raised meanwhile. */
export function bank() {
  const effects: string[] = [];
  const pay = (name: string) => effects.push(name) && name;
  const refuseOnce = (name: string, error: unknown = new Error('declined')) => {
    if (effects.includes(`${name} refused`)) return pay(name);
    effects.push(`${name} refused`);
    throw error;
  };
  return { effects, pay, refuseOnce };
}

class Declined extends Error {
  readonly response = { error: this, at: new Date() };
}

/** errorMakers return thrown values of many kinds, each with the given message. None of them ends a call's retries. */
export const errorMakers: ((message: string) => unknown)[] = [
  (message) => new Error(message),
  (message) => new Declined(message),
  (message) => new TypeError(message, { cause: new Declined() }),
  (message) => new DOMException(message, 'TimeoutError'),
  (message) => Object.assign(new Error(message), { socket: new Map(), body: 'x'.repeat(70_000) }),
  (message) => message,
];

export type Choose = <T>(choices: readonly T[]) => T;

/** chooser returns a seeded source of choices. */
export function chooser(seed: number): Choose {
  let state = Math.imul(seed, 0x9e3779b1);
  return (choices) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return choices[Math.floor((state / 2 ** 32) * choices.length)] as never;
  };
}
