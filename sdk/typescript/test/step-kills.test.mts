// A property test: it generates methods, and kills the worker after each step that they store, each call that they make,
// and each item that a step yields. Steps can have inner steps, whose tokens become part of the outer step's result or error.
//
// Each execution of a function, and each run of a call, yields a token that names its place in the method and its input. The
// input is derived from the earlier tokens, so another path or another winner of a race changes all later tokens. The attempt
// that completes returns the tokens that it has got. A run without a kill could give the same result and effects if
//
// - each of these tokens was made for the place and the input at which the attempt has got it, and
// - the token of each stored result and of each call is among them.
//
// Steps throw values of many kinds. step-retries.test.mts covers attempts that fail.
//
// SEEDS=1000 tries more methods, and SEED=7 tries one.
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { test } from 'node:test';
import { setImmediate as tick } from 'node:timers/promises';
import { App, type CurrentCall, currentCall, Stateful, StepInterrupted } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import PQueue from 'p-queue';
import { type StepStore, stepStatuses } from '../dist/scope.js';
import { FakeSteps } from '../dist/testing/fake-steps.js';
import { captureWarnings, errorMakers, type Loose } from './scripted.mjs';

const { SEED, SEEDS = '60' } = process.env;
const seeds = SEED ? [Number(SEED)] : [...Array(Number(SEEDS)).keys()];
const keys = ['ann', 'bob'];

interface StepNode {
  kind: 'step';
  label: string;
  canFail: boolean;
  atMostOnce: boolean;
  isRetried?: boolean;
  makesCall: boolean;
  /** Whether the queue runs the whole step, or the call in its function. */
  queued: 'step' | 'call' | undefined;
  yields: boolean;
  /** The work of the function, and for a yielding step the step in the body of its loop. */
  inner?: Node | undefined;
  inLoop?: StepNode | undefined;
}

/** Context belongs to a method, or to one execution of an outer function. */
interface Context {
  readonly call: CurrentCall;
  /** The start of the places. */
  readonly path: string;
  /** An outer step can hold the queue, so inner work doesn't use it. */
  readonly hasQueue: boolean;
  readonly trace: string[];
  readonly racers: Promise<unknown>[];
}

type Node =
  | StepNode
  | { kind: 'call'; label: string; canFail: boolean; isQueued: boolean }
  | { kind: 'row' | 'parallel'; parts: Node[] }
  | { kind: 'race'; steps: StepNode[] }
  /** Each step is followed by a step with a common name, in the order in which the steps end. */
  | { kind: 'asCompleted'; steps: StepNode[]; common: StepNode }
  | { kind: 'try'; body: Node; fallback: Node }
  | { kind: 'retry'; pay: StepNode; refresh: StepNode };

/** randomOf returns a function that yields whole numbers below its argument. */
function randomOf(seed: number): (limit: number) => number {
  let state = createHash('sha1').update(String(seed)).digest().readUInt32LE();
  return (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
}

function generate(seed: number): Node {
  const random = randomOf(seed);
  let labels = 0;
  const several = <T,>(make: () => T) => Array.from({ length: 2 + random(2) }, make);
  // Each third method has inner and yielding steps. It is shorter, because the time of a test grows with the square of its size.
  const nests = seed % 3 === 2;
  let nesting = 0;
  const ordinary = { atMostOnce: false };
  const inside = (make: () => Node) => {
    if (!nests || nesting > 1 || random(2 + 3 * nesting) > 0) return undefined;
    nesting++;
    const inner = make();
    nesting--;
    return inner;
  };
  const step = (canFail: boolean, fixed: Partial<StepNode> = {}): StepNode => {
    const [label, yields, atMostOnce] = [`s${++labels}`, nests && random(3) === 0, random(6) === 0];
    return {
      kind: 'step',
      label,
      canFail,
      atMostOnce,
      makesCall: random(3) === 0,
      queued: (['step', 'call'] as const)[random(5)],
      yields,
      inner: inside(() => node(random(2), true)),
      // An interrupted step has no items, so it would leave the step of its loop unused.
      inLoop:
        yields && !atMostOnce && random(2) === 0 ? step(false, { queued: undefined, inner: undefined }) : undefined,
      ...fixed,
    };
  };
  // The order of outcomes covers only steps that are requested together, and a queue would request them one by one.
  const racer = (canFail: boolean, fixed = {}) => step(canFail, { queued: undefined, inLoop: undefined, ...fixed });
  // A retry can take another inner path, so no input of these inner steps depends on an earlier result.
  const retried = () => {
    const [body, fallback] = [true, true].map((canFail) => racer(canFail, { inner: undefined })) as [Node, Node];
    return step(true, { ...ordinary, isRetried: true, inner: nests ? { kind: 'try', body, fallback } : undefined });
  };
  const node = (depth: number, canFail: boolean): Node => {
    const makers: (() => Node)[] = [
      () => step(canFail),
      () => ({ kind: 'call', label: `c${++labels}`, canFail, isQueued: random(3) === 0 }),
      () => ({ kind: 'race', steps: several(() => racer(canFail)) }),
      () => ({ kind: 'retry', pay: retried(), refresh: step(false, ordinary) }),
      () => ({ kind: 'asCompleted', steps: several(() => racer(false, ordinary)), common: step(false, ordinary) }),
      () => ({ kind: 'row', parts: several(() => node(depth - 1, canFail)) }),
      () => ({ kind: 'parallel', parts: several(() => node(depth - 1, canFail)) }),
      () => ({ kind: 'try', body: node(depth - 1, true), fallback: node(depth - 1, canFail) }),
      () => ({ kind: 'try', body: node(0, true), fallback: node(0, canFail) }),
    ];
    return (makers[depth > 0 ? 2 + random(7) : Math.max(0, random(5) - 2)] as () => Node)();
  };
  return { kind: 'row', parts: [...(nests ? [] : [node(2, false)]), node(1, false), step(false)] };
}

const digest = (text: string) => createHash('sha1').update(text).digest('hex').slice(0, 6);

/** World has a cluster that runs one generated method for each key, and records what happens outside of the methods. */
class World {
  readonly faults: string[] = [];
  /** The number of stored steps, started calls and yielded items. */
  writes = 0;
  #isKilled = false;
  #tokens = 0;
  readonly #random: (limit: number) => number;
  readonly #queue = new PQueue({ concurrency: 1 });
  /** The tokens of stored results. */
  readonly #stored: string[] = [];
  /** The IDs of the steps with a stored outcome, and the ID of the step that has made each token. */
  readonly #storedIds = new Set<string | undefined>();
  readonly #stepIds = new Map<string, string>();
  /** The outcome of each call by its run, because a kill also restarts the called method. */
  readonly #calls = new Map<string, { place: string; token: string; fails: boolean }>();
  readonly #cluster: FakeCluster;
  readonly #orders;
  readonly #ledgers;

  constructor(
    seed: number,
    private readonly killAfter: number,
  ) {
    this.#random = randomOf(-seed - 1);
    const [world, program] = [this, generate(seed)];
    class Order extends Stateful {
      run() {
        return world.#attempt(program, this.key, this.signal);
      }
    }
    class Ledger extends Stateful {
      book({ place, canFail }: { place: string; canFail: boolean }) {
        return world.#book(this.runId, place, canFail);
      }
    }
    const app = new App();
    this.#orders = app.stateful(Order);
    this.#ledgers = app.stateful(Ledger);
    this.#cluster = new FakeCluster(app);
  }

  async run(): Promise<void> {
    const traces = await Promise.all(keys.map((key) => this.#orders.key(key).run()));
    await this.#cluster.stop();
    const trace = traces.flat().join('\n');
    const interrupted = [...trace.matchAll(/interrupted \[(.*?)\]/g)].map(([, place]) => `<${place}`);
    const isUsed = (token: string) => trace.includes(token) || interrupted.some((start) => token.startsWith(start));
    for (const token of this.#stored) {
      if (!isUsed(token)) this.faults.push(`a stored result is unused: ${token}`);
    }
    for (const { place, token } of this.#calls.values()) {
      if (isUsed(token)) continue;
      this.faults.push(`${trace.includes(`<${place}#`) ? 'a call was made twice' : 'a call is unused'}: ${token}`);
    }
  }

  /** watch gives each write a random duration, and kills the worker after one of them. */
  watch(store: StepStore): StepStore {
    const wasKilled = this.#isKilled;
    const put: StepStore['put'] = async (step) => {
      await this.#takeTime();
      if (wasKilled !== this.#isKilled) return { isStale: true };
      const answer = await store.put(step);
      const [token = ''] = /<.*?>/.exec(step.value) ?? [];
      if (step.status === stepStatuses.done) this.#stored.push(token);
      if (step.status === stepStatuses.done || step.status === stepStatuses.failed) {
        this.#storedIds.add(this.#stepIds.get(token));
      }
      this.#countWrite();
      return answer;
    };
    return { ...store, put };
  }

  #countWrite(): void {
    if (++this.writes !== this.killAfter) return;
    this.#isKilled = true;
    this.#cluster.killWorker();
  }

  async #takeTime(): Promise<void> {
    for (let turns = this.#random(4); turns > 0; turns--) await tick();
  }

  async #book(runId: string, place: string, canFail: boolean): Promise<string> {
    const earlier = this.#calls.get(runId);
    const call = earlier ?? { place, ...this.#chooseOutcome(place, canFail) };
    this.#calls.set(runId, call);
    if (!earlier) this.#countWrite();
    await this.#takeTime();
    if (call.fails) throw new Error(call.token);
    return call.token;
  }

  #chooseOutcome(place: string, canFail: boolean) {
    return { token: `<${place}#${++this.#tokens}>`, fails: canFail && this.#random(2) === 0 };
  }

  /** attempt is the generated method. It returns all tokens that its steps and calls have given to it. */
  async #attempt(program: Node, key: string, signal: AbortSignal): Promise<string[]> {
    return this.#perform(program, { call: currentCall(), path: key, hasQueue: true, trace: [], racers: [] }, signal);
  }

  async #perform(
    program: Node,
    { call, path, hasQueue, trace, racers }: Context,
    signal: AbortSignal,
  ): Promise<string[]> {
    const book = (place: string, canFail: boolean) =>
      this.#ledgers.key(digest(place).charCodeAt(0) % 2).book({ place, canFail });
    const note = (place: string, text: string) => {
      trace.push(text);
      if (!text.includes(`<${place}#`)) this.faults.push(`a result belongs elsewhere: ${place} has got ${text}`);
    };
    const record = async (place: string, outcome: Promise<string>) => {
      try {
        const token = await outcome;
        note(place, token);
        return token;
      } catch (error) {
        if (error instanceof StepInterrupted) trace.push(`interrupted [${place}]`);
        else if (/<.*>/.test(String(error))) note(place, String(error));
        else if (!signal.aborted) this.faults.push(`an unexpected error: ${error}`);
        throw error;
      }
    };
    const takeStep = (node: StepNode, input: string): Promise<string> => {
      const { label, canFail, atMostOnce, makesCall, inner, inLoop } = node;
      const queued = hasQueue ? node.queued : undefined;
      const place = `${path} ${label} ${digest(input)}`;
      const work = async (id: string) => {
        if (this.#storedIds.has(id)) this.faults.push(`a stored step has run again: ${place}`);
        const inStep = currentCall();
        const { token, fails } = this.#chooseOutcome(place, canFail);
        this.#stepIds.set(token, id);
        const bookInStep = () => inStep.run(() => book(place, canFail).catch(String));
        const booked = makesCall ? await (queued === 'call' ? this.#queue.add(bookInStep) : bookInStep()) : '';
        const context = { call: inStep, path: `${place} /`, hasQueue: false, trace: [], racers: [] };
        const innerTrace = inner ? await this.#perform(inner, context, signal) : [];
        await this.#takeTime();
        return { text: token + booked + innerTrace.join(), fails };
      };
      const options = atMostOnce ? { atMostOnce } : { retry: node.isRetried };
      const errorOf = (text: string) => errorMakers[this.#random(errorMakers.length)]?.(text);
      const fn = async ({ id }: { id: string }) => {
        const { text, fails } = await work(id);
        if (fails) throw errorOf(text);
        return text;
      };
      const world = this;
      async function* generator({ id }: { id: string }) {
        yield 'first';
        const { text, fails } = await work(id);
        yield text;
        if (!signal.aborted) world.#countWrite();
        if (fails) throw errorOf(text);
      }
      const loop = async () => {
        const items: string[] = [];
        try {
          for await (const item of call.yieldingStep(label, generator, options)) {
            if (items.push(item) === 1 && inLoop) await takeStep(inLoop, place).catch(() => {});
          }
        } catch (error) {
          const want = error instanceof StepInterrupted ? '' : `first,${(error as Error).message ?? error}`;
          if (!signal.aborted && items.join() !== want) this.faults.push(`wrong items before an error: ${items}`);
          throw error;
        }
        return items.join();
      };
      const take = node.yields ? loop : () => call.step(label, fn, options);
      return record(place, queued === 'step' ? this.#queue.add(take) : take());
    };
    const evaluate = async (node: Node, input: string): Promise<string> => {
      switch (node.kind) {
        case 'step':
          return takeStep(node, input);
        case 'call': {
          const place = `${path} ${node.label} ${digest(input)}`;
          const send = () => call.run(() => book(place, node.canFail));
          return record(place, node.isQueued && hasQueue ? this.#queue.add(send) : send());
        }
        case 'row': {
          let value = input;
          for (const part of node.parts) value = await evaluate(part, value);
          return value;
        }
        case 'parallel': {
          const branches = node.parts.map((part) => evaluate(part, input));
          await Promise.allSettled(branches);
          return (await Promise.all(branches)).join();
        }
        case 'race': {
          const steps = node.steps.map((one) => takeStep(one, input));
          racers.push(Promise.allSettled(steps));
          return Promise.race(steps);
        }
        case 'asCompleted': {
          let latest = Promise.resolve('');
          const follow = async (one: StepNode) => {
            const token = await takeStep(one, input);
            latest = latest.then(() => takeStep(node.common, token));
            return latest;
          };
          return (await Promise.all(node.steps.map(follow))).join();
        }
        case 'try':
          return evaluate(node.body, input).catch(() => evaluate(node.fallback, input));
        case 'retry':
          return takeStep(node.pay, input)
            .catch(() => takeStep(node.refresh, input).then(() => takeStep(node.pay, input)))
            .catch(() => 'given up');
      }
    };
    await evaluate(program, '').catch(() => {});
    await Promise.all(racers);
    return trace;
  }
}

test('a kill after any stored step, call or item repeats nothing, and changes no path', async (t) => {
  const warnings = captureWarnings(t);
  const { storeFor } = FakeSteps.prototype;
  let world: World;
  FakeSteps.prototype.storeFor = function (...args: Loose) {
    return world.watch(storeFor.apply(this, args) as StepStore);
  };
  t.after(() => Object.assign(FakeSteps.prototype, { storeFor }));
  let kills = 0;
  for (const seed of seeds) {
    // The last round has no kill.
    for (let killAfter = 1; ; killAfter++, kills++) {
      world = new World(seed, killAfter);
      await world.run();
      const problems = [...world.faults, ...warnings];
      assert.deepEqual(problems, [], `SEED=${seed}, with a kill after the write ${killAfter}:\n${problems.join('\n')}`);
      if (world.writes < killAfter) break;
    }
  }
  t.diagnostic(`${seeds.length} methods, ${kills} kills`);
});
