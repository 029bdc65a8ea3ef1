// Sends invalid and unusual texts as inputs, metadata, workflow names and event keys:
//
//   node --import tsx src/strangers.ts TEXTS.json
//
// The server must accept each call or reject it with an error that blames the caller. The script prints the number of
// accepted and rejected calls, and all other errors.
import { readFileSync } from 'node:fs';

import { HatchetClient } from '@hatchet-dev/typescript-sdk';

const hatchet = HatchetClient.init();
const mixed = hatchet.workflow({ name: 'mixed' });
const counts = { taken: 0, refused: 0, wrong: 0 };

async function send(what: string, text: string, call: () => Promise<unknown>): Promise<void> {
  try {
    await call();
    counts.taken++;
  } catch (error) {
    const said = String(error);
    if (/INTERNAL|UNKNOWN|UNAVAILABLE|DEADLINE/.test(said)) {
      counts.wrong++;
      console.error(`${what} ${JSON.stringify(text.slice(0, 40))}: ${said.slice(0, 300)}`);
    } else {
      counts.refused++;
    }
  }
}

const texts: string[] = JSON.parse(readFileSync(process.argv[2]!, 'utf8'));
await Promise.all( // in parallel, because the SDK tries a rejected call seven times, with growing delays
  [...texts, 'half \ud800 a character'].flatMap((text) => [
    send('input', text, () => mixed.runNoWait({ FirstMs: text, AgainMs: text })),
    send('metadata', text, () => mixed.runNoWait({ FirstMs: 1, AgainMs: 1 }, { additionalMetadata: { note: text, [text]: 'note' } })),
    send('workflow', text, () => hatchet.workflow({ name: text || '?' }).runNoWait({})),
    send('event', text, () => hatchet.events.push(text, { text })),
  ]),
);
console.log(JSON.stringify(counts));
process.exit(0);
