// Browsers that stay logged in between runs.
// "browser.ts worker NAME" starts a worker, and "browser.ts" uses a browser in several runs.
import { randomUUID } from 'node:crypto';
import { ConcurrencyLimitStrategy, HatchetClient } from '@hatchet-dev/typescript-sdk';

type Visit = { session: string; page: string };

/** A fake browser that is logged in. */
type Browser = { fence: string; pages: string[] };

const hatchet = HatchetClient.init();
const browsers = new Map<string, Browser>(); // in the memory of this worker, by session

const visit = hatchet.task({
  name: 'visit',
  concurrency: {
    name: 'limpet.key.browser',
    isTenantScoped: true,
    expression: 'input.session',
    maxRuns: 1,
    limitStrategy: ConcurrencyLimitStrategy.GROUP_ROUND_ROBIN,
  },
  fn: async ({ session, page }: Visit, ctx) => {
    const fence = ctx.additionalMetadata()['limpet.pin.fence'] ?? '';
    let browser = browsers.get(session);
    if (!browser || browser.fence !== fence) {
      browser = { fence, pages: ['/login'] };
      browsers.set(session, browser);
    }
    browser.pages.push(page);
    return { pages: browser.pages };
  },
});

const free = hatchet.task({
  name: 'browser-free',
  fn: async ({ key }: { key: string }) => {
    browsers.delete(key);
    return { browsers: browsers.size };
  },
});

if (process.argv[2] === 'worker') {
  const labels = { 'limpet.key.browser': 'max=20 idle=1h free=browser-free' };
  const worker = await hatchet.worker(process.argv[3] ?? 'browser', { workflows: [visit, free], labels });
  await worker.start();
} else {
  const session = randomUUID();
  for (const page of ['/orders', '/orders/17', '/logout']) {
    const additionalMetadata: Record<string, string> = page === '/logout' ? { 'limpet.release': 'true' } : {};
    const { pages } = await visit.run({ session, page }, { additionalMetadata });
    console.log(...pages);
  }
  process.exit();
}
