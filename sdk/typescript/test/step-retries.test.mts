// A property test: it generates methods whose attempts fail, time out or are cancelled, as calls with retries and as timers.
// They call keys two levels deep, also from retried steps.
// Each method runs once without a kill, and then with a kill before and after each write.
//
// The services are adversarial: a failed step would succeed as soon as its fallback has begun. `expect` derives the effects
// from the method's text alone. Each run must have exactly these, and only a function whose result the kill has lost may repeat.
// step-kills.test.mts covers parallel branches.
//
// SEEDS=1000 tries more methods, and SEED=7 tries one.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { App, type CurrentCall, currentCall, StepInterrupted, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { type StepStore, stepStatuses } from '../dist/scope.js';
import { FakeSteps } from '../dist/testing/fake-steps.js';
import { captureWarnings, chooser, errorMakers, type Loose } from './scripted.mjs';

const { SEED, SEEDS = '48' } = process.env;
const seeds = SEED ? [Number(SEED)] : [...Array(Number(SEEDS)).keys()];

/** Pay is a step with an effect. A flaky one fails until it is healed. A slow one returns after its method's timeout. */
type Pay = { kind: 'pay'; label: string; isFlaky: boolean; atMostOnce?: boolean; isSlow?: boolean };

type Node =
  | Pay
  /** The method throws an error outside of any step, or is cancelled. */
  | { kind: 'crash' | 'cancel'; label: string }
  /** If a stubborn row is a method's body, its failure isn't healed, so each try of a step fails until a fallback begins. */
  | { kind: 'row'; parts: Node[]; isStubborn: boolean }
  | { kind: 'try'; body: Node; fallback: Node }
  /** The called method changes its state after its body, without a step. */
  | { kind: 'call'; label: string; body: Node }
  /** A loop takes an outer step, whose function fails after its body in all tries but the last. */
  | { kind: 'outer'; label: string; tries: number; body: Node }
  /** All items use one name. The method goes on after the error of an item, so the next item is refused. */
  | { kind: 'loop'; label: string; items: Pay[] }
  /** Independent steps. The method fails after the last one if any has failed. */
  | { kind: 'mails'; items: Pay[] };

interface Place {
  readonly keys: number;
  readonly isCaught: boolean;
  readonly isInStep: boolean;
  readonly isRetried: boolean;
}

function generate(seed: number): { program: Node; isTimer: boolean; isRefused: boolean } {
  const choose = chooser(seed + 1);
  const [isTimer, isRefused] = [seed % 2 === 1, seed % 8 === 2];
  let labels = 0;
  const label = () => `s${++labels}`;
  const pay = (isFlaky: boolean, more = {}): Pay => ({ kind: 'pay', label: label(), isFlaky, ...more });
  const row = (depth: number, place: Place): Node => ({
    kind: 'row',
    parts: Array.from({ length: choose([1, 2, 2]) }, () => node(depth, place)),
    isStubborn: place.isCaught && place.isRetried,
  });
  const nested = (depth: number, place: Place): Node => {
    if (place.keys < 2 && choose([true, true, false])) {
      return {
        kind: 'call',
        label: label(),
        body: row(depth - 1, { ...place, keys: place.keys + 1, isInStep: false }),
      };
    }
    const tries = choose([1, 2]);
    const body = row(depth - 1, { ...place, isInStep: true, isRetried: place.isRetried || tries > 1 });
    return { kind: 'outer', label: label(), tries, body };
  };
  const node = (depth: number, place: Place): Node => {
    const canStop = !place.isCaught && !place.isInStep;
    const leaves: (() => Node)[] = [
      () => pay(choose([true, false])),
      () => pay(false, { atMostOnce: choose([true, false]), isSlow: canStop && place.keys === 0 }),
      () => ({ kind: isTimer && canStop && place.keys < 2 ? choose(['crash', 'cancel']) : 'crash', label: label() }),
      () => ({ kind: 'try', body: pay(true, { atMostOnce: choose([true, false, false]) }), fallback: pay(false) }),
      () => ({ kind: 'loop', label: label(), items: [pay(false), pay(false)] }),
      () => ({ kind: 'mails', items: [pay(choose([true, false])), pay(false)] }),
    ];
    const branches: (() => Node)[] = [
      () => nested(depth, place),
      () => ({
        kind: 'try',
        body: nested(depth, { ...place, isCaught: true }),
        fallback: { kind: 'row', parts: [pay(false), node(0, place)], isStubborn: false },
      }),
    ];
    return choose(depth > 0 && choose([true, true, false]) ? branches : leaves)();
  };
  const top = { keys: 0, isCaught: false, isInStep: false, isRetried: false };
  const parts: Node[] = [node(3, top), node(1, top), { kind: 'crash', label: label() }];
  if (isRefused) parts.push({ kind: 'loop', label: label(), items: [pay(true), pay(false)] });
  return { program: { kind: 'row', parts, isStubborn: false }, isTimer, isRefused };
}

/** expect adds the effects of a node to a list. It returns false if the node ends with an error that a `try` catches. */
function expect(node: Node, isCaught: boolean, effects: string[]): boolean {
  switch (node.kind) {
    case 'pay':
      return !(node.isFlaky && isCaught) && effects.push(node.label) > 0;
    case 'crash':
    case 'cancel':
      return !isCaught;
    case 'row':
      return node.parts.every((part) => expect(part, isCaught, effects));
    case 'try':
      return expect(node.body, true, effects) || expect(node.fallback, isCaught, effects);
    case 'call':
      return expect(node.body, isCaught, effects) && effects.push(node.label) > 0;
    case 'outer':
      return expect(node.body, isCaught, effects);
    case 'loop':
      return node.items.every((item) => expect(item, true, effects));
    case 'mails':
      return node.items.map((item) => expect(item, isCaught, effects)).every(Boolean);
  }
}

const labelsIn = (node: Node): string[] => JSON.stringify(node).match(/s\d+/g) ?? [];

class World {
  /** The number of points at which the worker can be killed. */
  points = 0;
  readonly effects: string[] = [];
  readonly faults: string[] = [];
  /** The step whose function the kill has kept from running, or whose result it has lost. */
  #lost: string | undefined;
  #running: string | undefined;
  readonly #healed = new Set<string>();
  /** By the first step of a fallback, the steps that it heals. */
  readonly #primaries = new Map<string, string[]>();
  readonly #ids = new Map<string, string>();
  readonly #nodes: Node[] = [];
  readonly #cluster: FakeCluster;
  readonly #shops: Loose;

  constructor(
    private readonly t: TestContext,
    private readonly seed: number,
    private readonly killAt: number,
  ) {
    const world = this;
    class Shop extends Stored<{ booked: number }> {
      schedule(index: number) {
        (this.timer('t') as Loose).once(index);
      }
      retried(index: number) {
        return this.once(index);
      }
      async once(index: number) {
        await world.#attempt(world.#nodes[index] as Node, this);
        this.state.booked++;
      }
    }
    const app = new App();
    this.#shops = app.stateful(Shop, { state: { booked: 0 }, methods: { retried: { retries: 50 } } });
    this.#cluster = new FakeCluster(app);
  }

  async run(): Promise<void> {
    const { program, isTimer, isRefused } = generate(this.seed);
    const [top, index] = [this.#shops.key('top'), this.#indexOf(program)];
    const running = isTimer ? top.schedule(index).then(() => this.#cluster.advance('24h')) : top.retried(index);
    const error =
      (await running.catch((failure: unknown) => failure)) ?? this.#cluster.timers(this.#shops, 'top').t?.error;
    if (error?.code !== (isRefused ? 'limpet.step_refused' : undefined))
      this.faults.push(`the call has ended with: ${error}`);
    for (const key of await this.#shops.listKeys({ prefix: 's' })) {
      this.effects.push(...Array((await this.#shops.readState(key)).booked).fill(key));
    }
    await this.#cluster.stop();
    const expected: string[] = [];
    expect(program, false, expected);
    for (const label of labelsIn(program)) {
      const [got, want] = [this.effects, expected].map((list) => list.filter((one) => one === label).length) as [
        number,
        number,
      ];
      const isExcused = label === this.#lost && want === 1 && got <= 2;
      if (got !== want && !isExcused) this.faults.push(`${label} has had ${got} effects instead of ${want}`);
    }
  }

  /** watch can kill the worker before and after each write. */
  watch(store: StepStore): StepStore {
    const put: StepStore['put'] = async (step) => {
      if (this.#mayKill(this.#running)) return { isStale: true };
      this.#running = undefined;
      const answer = await store.put(step);
      this.#mayKill(step.status === stepStatuses.started ? /s\d+$/.exec(step.name)?.[0] : undefined);
      return answer;
    };
    return { ...store, put };
  }

  #mayKill(lost?: string): boolean {
    if (++this.points !== this.killAt) return false;
    this.#lost = lost;
    this.#cluster.killWorker();
    return true;
  }

  #indexOf(node: Node): number {
    return this.#nodes.includes(node) ? this.#nodes.indexOf(node) : this.#nodes.push(node) - 1;
  }

  /** attempt is a generated method. The cause of its failure is healed, so that a retry gets further. */
  async #attempt(program: Node, self: Loose): Promise<void> {
    const { signal, key, runId } = self;
    const cancel = async () => (await this.#shops.key(key).once.attach(runId)).cancel();
    try {
      this.#mayKill();
      signal.throwIfAborted();
      await this.#evaluate(program, currentCall(), signal, cancel);
      this.#mayKill();
    } catch (error) {
      const [, cause] = /<(s\d+)>/.exec(String((error as Error)?.message ?? error)) ?? [];
      if (cause && !signal.aborted && !(program.kind === 'row' && program.isStubborn)) this.#healed.add(cause);
      throw error;
    }
  }

  async #pay(
    { label, isFlaky, atMostOnce, isSlow }: Pay,
    call: CurrentCall,
    name: string,
    independent = false,
  ): Promise<void> {
    const fn = ({ id }: { id: string }) => {
      for (const primary of this.#primaries.get(label) ?? []) this.#healed.add(primary);
      const earlierId = this.#ids.get(label);
      if (earlierId && atMostOnce) this.faults.push(`${label} runs at most once, but has begun twice`);
      if (earlierId && earlierId !== id) this.faults.push(`${label} has got another ID`);
      this.#ids.set(label, id);
      if (isFlaky && !this.#healed.has(label))
        throw chooser(this.seed + Number(label.slice(1)))(errorMakers)(`<${label}>`);
      this.effects.push(label);
      if (isSlow && !earlierId) this.t.mock.timers.tick(60_000);
      else this.#running = label;
    };
    await call.step(name, fn, atMostOnce ? { atMostOnce } : { independent }).catch((error: unknown) => {
      // The method asks the bank, which knows that only a flaky payment has failed.
      if (isFlaky || !(error instanceof StepInterrupted)) throw error;
    });
  }

  async #evaluate(node: Node, call: CurrentCall, signal: AbortSignal, cancel: () => Promise<void>): Promise<void> {
    const evaluate = (part: Node, handle = call) => this.#evaluate(part, handle, signal, cancel);
    switch (node.kind) {
      case 'pay':
        return this.#pay(node, call, node.label);
      case 'crash':
        if (!this.#healed.has(node.label)) throw new Error(`<${node.label}>`);
        return;
      case 'cancel':
        if (this.#healed.has(node.label)) return;
        this.#healed.add(node.label);
        await cancel();
        return signal.throwIfAborted();
      case 'row':
        for (const part of node.parts) await evaluate(part);
        return;
      case 'try':
        return evaluate(node.body).catch(() => {
          signal.throwIfAborted();
          this.#primaries.set(labelsIn(node.fallback)[0] as string, labelsIn(node.body));
          return evaluate(node.fallback);
        });
      case 'call':
        return this.#shops.key(node.label).once(this.#indexOf(node.body));
      case 'outer':
        for (let left = node.tries - 1; ; left--) {
          const fn = async () => {
            await evaluate(node.body, currentCall());
            if (left > 0) throw new Error('try again');
          };
          try {
            return void (await call.step(node.label, fn, { retry: true }));
          } catch (error) {
            if (left === 0) throw error;
          }
        }
      case 'loop':
        for (const item of node.items) await this.#pay(item, call, node.label).catch(() => signal.throwIfAborted());
        return;
      case 'mails': {
        const errors: unknown[] = [];
        for (const item of node.items)
          await this.#pay(item, call, item.label, true).catch((error) => errors.push(error));
        if (errors.length > 0) throw errors[0];
      }
    }
  }
}

test('failures, timeouts, cancellations and a kill at any point repeat no effect, and add none', async (t) => {
  captureWarnings(t);
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { storeFor } = FakeSteps.prototype;
  let world: World;
  FakeSteps.prototype.storeFor = function (...args: Loose) {
    return world.watch(storeFor.apply(this, args) as StepStore);
  };
  t.after(() => Object.assign(FakeSteps.prototype, { storeFor }));
  let kills = 0;
  for (const seed of seeds) {
    // The first round has no kill.
    for (let killAt = 0, points = 0; killAt <= points; killAt++, kills++) {
      world = new World(t, seed, killAt);
      await world.run();
      points ||= world.points;
      assert.deepEqual(
        world.faults,
        [],
        `SEED=${seed}, with a kill at the point ${killAt}:\n${world.faults.join('\n')}`,
      );
    }
  }
  t.diagnostic(`${seeds.length} methods, ${kills - seeds.length} kills`);
});
