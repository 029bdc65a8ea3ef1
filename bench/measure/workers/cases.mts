// The TypeScript cases of `make measure NAME=sdks`. ../sdks.go starts this program, and describes its protocol.
import { createInterface } from 'node:readline';
import { App, Stateful } from 'limpet';

const concurrentCallers = 32;
const runsPerCaller = 4;

class Speed extends Stateful {
  async nothing(): Promise<void> {}

  async speak(): Promise<void> {
    await this.stream('word');
  }
}

const app = new App();
const speed = app.stateful(Speed, { name: 'speed-typescript' });
const empty = app.hatchet.task({ name: 'empty-typescript', fn: async () => ({}) });

async function millisecondsOf(action: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await action();
  return performance.now() - start;
}

async function firstWord(): Promise<number> {
  const start = performance.now();
  let arrival: number | undefined;
  for await (const _ of await speed.key('warm').speak.start()) arrival ??= performance.now();
  if (arrival === undefined) throw new Error('the call has streamed no text');
  return arrival - start;
}

async function runsPerSecond(): Promise<number> {
  const callRepeatedly = async (): Promise<void> => {
    for (let run = 0; run < runsPerCaller; run++) await empty.run({});
  };
  const elapsed = await millisecondsOf(() => Promise.all(Array.from({ length: concurrentCallers }, callRepeatedly)));
  return (concurrentCallers * runsPerCaller * 1000) / elapsed;
}

/** Each case takes one sample, and returns it in milliseconds or in runs per second. */
const cases = {
  'run()': () => millisecondsOf(() => empty.run({})),
  'class call': () => millisecondsOf(() => speed.key('warm').nothing()),
  'first word': firstWord,
  'one worker': runsPerSecond,
} satisfies Record<string, () => Promise<number>>;

async function serveTurns(): Promise<void> {
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, seconds]: [keyof typeof cases, number] = JSON.parse(line);
    const end = performance.now() + seconds * 1000;
    const samples = [await cases[name]()];
    while (performance.now() < end) samples.push(await cases[name]());
    console.log('answer', JSON.stringify(samples));
  }
}

if (process.argv[2] === 'worker') {
  await app.worker('speed-typescript', { workflows: [empty] }).start();
} else {
  await serveTurns();
  process.exit(); // the SDK's listener for results never ends
}
