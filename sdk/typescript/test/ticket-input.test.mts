import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Stateful } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';
import { captureWarnings, type Loose } from './scripted.mjs';

test("a ticket's call with an argument needs the option input", async (t) => {
  const warnings = captureWarnings(t);
  const seen: unknown[] = [];
  class Refund extends Stateful {
    decide(isApproved: boolean) {
      seen.push(isApproved);
    }
    peek(isApproved = false) {
      seen.push(isApproved);
    }
    checked(isApproved: boolean) {
      seen.push(isApproved);
    }
  }
  const app = new App();
  const refunds = app.stateful(Refund, { methods: { peek: { shared: true }, checked: { input: z.boolean() } } });
  const cluster = new FakeCluster(app);
  const ticket: Loose = cluster.asUser('ada', refunds, 'k');
  const refusal = { code: 'limpet.bad_argument' };
  for (const argument of ['no', false, 0, '', [], {}]) await assert.rejects(ticket.decide(argument), refusal);
  await assert.rejects(ticket.peek('no'), refusal);
  await assert.rejects(ticket.checked('no'), refusal);
  assert.deepEqual([seen, warnings.length], [[], 2]);
  assert.match(
    warnings.join(),
    /`methods: { decide: { input: SCHEMA } }`, with a schema for the type of the parameter/,
  );
  for (const nothing of [undefined, null, {}]) await ticket.peek(nothing);
  await ticket.checked(true);
  await refunds.key('k').decide(true);
  assert.deepEqual(seen, [false, false, false, true, true]);
  await cluster.stop();
});
