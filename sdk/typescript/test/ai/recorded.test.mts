// Continues the histories that releases have stored. In the commit of a release, RECORD_RELEASE=VERSION records one.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { test } from 'node:test';
import type { ModelMessage } from 'ai';
import { decodeUntyped } from '../../dist/base/values.js';
import { encodeExactly } from '../../dist/state/json.js';
import { callOf, Shop, serve } from './support.mjs';

const records = new URL('recorded/', import.meta.url);
const image = Uint8Array.from({ length: 256 }, (_, n) => n);
const version = process.env.RECORD_RELEASE;

/** shopWithApprovals returns an agent that pays the amount of the question, and needs an approval above 3. */
function shopWithApprovals() {
  const shop = new Shop();
  shop.model.script = ({ hasResults, question }) =>
    hasResults
      ? ['done ☃']
      : [
          { type: 'reasoning-start', id: 'r', providerMetadata: { fake: { signature: 'c2ln' } } },
          { type: 'reasoning-delta', id: 'r', delta: 'hm' },
          { type: 'reasoning-end', id: 'r' },
          callOf('pay', `c${question}`, { amount: Number(question) }),
        ];
  const pay = (input: unknown) => ((input as { amount: number }).amount > 3 ? ('user-approval' as const) : undefined);
  return { shop, agent: { ...shop.agent, toolApproval: { pay } } };
}

if (version) {
  test(`record the history of ${version}`, async (t) => {
    const { agent } = shopWithApprovals();
    const { run, runners } = serve(t, async ({ history }, text) => {
      const file = { type: 'file', data: image, mediaType: 'image/png' } as const;
      await history.run(agent, { role: 'user', content: [{ type: 'text', text }, file] });
    });
    await run('3');
    await run('5');
    const { items } = await runners.readList('ann', 'history');
    const lines = items.map((item) => `${encodeExactly('history', item)}\n`).join('');
    writeFileSync(new URL(`${version}.jsonl`, records), lines, { flag: 'wx' });
  });
}

for (const name of readdirSync(records)) {
  test(`the recorded history ${name} continues`, async (t) => {
    const { shop, agent } = shopWithApprovals();
    const { run } = serve(t, async ({ history }, action) => {
      if (action === 'load') {
        for (const line of readFileSync(new URL(name, records), 'utf8').trimEnd().split('\n')) {
          history.append(decodeUntyped(line) as never);
        }
        return;
      }
      const parts = (await history.messages()).flatMap(({ role, content }) =>
        role === 'assistant' && typeof content !== 'string' ? content : [],
      );
      const approvalId = parts.find((part) => part.type === 'tool-approval-request')?.approvalId ?? 'none';
      const approval: ModelMessage = {
        role: 'tool',
        content: [{ type: 'tool-approval-response', approvalId, approved: true }],
      };
      await history.run(agent, approval);
    });
    await run('load');
    await run('approve');
    assert.deepEqual(shop.amounts, [5]);
    assert.deepEqual(shop.model.results, [
      { type: 'json', value: { paid: 3 } },
      { type: 'json', value: { paid: 5 } },
    ]);
    const prompt = JSON.stringify(shop.model.requests.at(-1)?.prompt);
    for (const text of [JSON.stringify(image), 'done ☃', 'c2ln']) assert.ok(prompt.includes(text), text);
  });
}
