// Prints the CPU time of a stored call without a network: node --import tsx speed/stored-call.mts
import { App, Stored } from 'limpet';
import { FakeCluster } from 'limpet/testing';
import { z } from 'zod';

const Schema = z.object({ items: z.array(z.object({ id: z.number(), text: z.string() })).default([]) });

class List extends Stored<z.infer<typeof Schema>> {
  append(): void {
    this.state.items.push({ id: 0, text: '' });
    if (this.state.items.length % 50 === 49) this.state.items.length -= 48;
  }
}

const sizes = [
  { name: 'small', items: 1, length: 10, calls: 5000 },
  { name: '500 kB in 500 objects', items: 500, length: 1000, calls: 300 },
  { name: '500 kB in 15,000 objects', items: 15_000, length: 12, calls: 50 },
];

for (const [kind, state] of Object.entries({ defaults: { items: [] }, schema: Schema })) {
  for (const { name, items, length, calls } of sizes) {
    const app = new App();
    const lists = app.stateful(List, { state });
    const cluster = new FakeCluster(app);
    await cluster.setState(lists, 'k', {
      items: Array.from({ length: items }, (_, id) => ({ id, text: 'x'.repeat(length) })),
    });
    const measure = async (count: number): Promise<string> => {
      const began = process.cpuUsage();
      for (let call = 0; call < count; call++) await lists.key('k').append();
      const { user, system } = process.cpuUsage(began);
      return `${((user + system) / 1000 / count).toFixed(2)} ms`;
    };
    const first = await measure(1);
    await measure(calls / 2);
    console.log(`${kind}, ${name}: ${await measure(calls)} (first call: ${first})`);
    await cluster.stop();
  }
}
