// Usage: node --import tsx src/keyworker.ts NAME STORE. A chat worker for tests/hatchet/conformance/keys.py. It keeps the
// messages of each chat in its memory, and saves them in the directory STORE only when the key is freed.
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { ConcurrencyLimitStrategy, HatchetClient } from '@hatchet-dev/typescript-sdk';

type Say = { chat: number; text: string; children: boolean };
type Freed = { key: string; fence: string; reason: string };
type Entries = Record<string, string>;
/** loaded is the limpet.pin.state of the task that has loaded the chat. texts is a set, because triggers can be repeated. */
type Chat = { fence: string; loaded: string; texts: Set<string> };

const [name = '', store = ''] = process.argv.slice(2);
const hatchet = HatchetClient.init();
const chats = new Map<string, Chat>();
const patient = { retries: 5, executionTimeout: '10s' } as const;

function load(key: string, fence: string, loaded: string): Chat {
  const file = join(store, key);
  const texts = existsSync(file) ? (JSON.parse(readFileSync(file, 'utf8')) as { texts: string[] }).texts : [];
  return { fence, loaded, texts: new Set(texts) };
}

const peek = hatchet.task({
  name: 'peek',
  ...patient,
  fn: (_: Entries, ctx): { entries: Entries } => ({
    entries: Object.fromEntries(Object.entries(ctx.additionalMetadata()).filter(([entry]) => entry.startsWith('limpet.'))),
  }),
});

const say = hatchet.task({
  name: 'say',
  ...patient,
  concurrency: { name: 'limpet.key.chat', isTenantScoped: true, expression: 'input.chat', maxRuns: 1, limitStrategy: ConcurrencyLimitStrategy.GROUP_ROUND_ROBIN },
  fn: async (input: Say, ctx) => {
    const { 'limpet.pin.key': key = '', 'limpet.pin.state': state = '', 'limpet.pin.fence': fence = '' } = ctx.additionalMetadata();
    const known = chats.get(key);
    const chat = known?.fence === fence ? known : load(key, fence, state);
    chats.set(key, chat);
    chat.texts.add(input.text);
    const children = input.children ? [await peek.run({}), await peek.run({}, { additionalMetadata: { 'limpet.key': `chat/${key}` } })] : [];
    return { worker: name, state, fence, loaded: chat.loaded, count: chat.texts.size, children };
  },
});

const forget = hatchet.task({
  name: 'forget',
  ...patient,
  fn: ({ key, fence, reason }: Freed): void => {
    const chat = chats.get(key);
    if (chat === undefined) return;
    const file = join(store, key);
    writeFileSync(`${file}.new`, JSON.stringify({ texts: [...chat.texts], fence, reason }));
    renameSync(`${file}.new`, file);
    chats.delete(key);
  },
});

const worker = await hatchet.worker(name, { workflows: [say, peek, forget], labels: { 'limpet.key.chat': 'max=100 idle=30m free=forget' } });
await worker.start();
