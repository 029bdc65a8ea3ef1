import { randomUUID } from 'node:crypto';
import { App, CallError, Stored } from 'limpet';
import { z } from 'zod';

const batch = 100;
const Text = z.string().max(100);
const Wish = z.object({ sender: Text, number: z.int(), item: Text });
type Wish = z.output<typeof Wish>;

class Customer extends Stored<{ sender: string; count: number; outbox: Wish[] }> {
  buy(item: string) {
    if (this.state.outbox.length === 0) this.timer('deliver').deliver();
    this.state.sender ||= randomUUID();
    this.state.outbox.push({ sender: this.state.sender, number: ++this.state.count, item });
    return this.state.count;
  }

  async deliver() {
    try {
      await warehouses.key('main').receive(this.state.outbox.slice(0, batch));
      this.state.outbox.splice(0, batch);
    } catch (error) {
      if (!(error instanceof CallError && error.code === 'limpet.not_recorded')) throw error;
    }
    if (this.state.outbox.length > 0) this.timer('deliver').deliver();
  }
}

class Warehouse extends Stored<{ items: string[]; latest: Record<string, number> }> {
  receive(wishes: Wish[]) {
    for (const { sender, number, item } of wishes) {
      if (number <= (this.state.latest[sender] ?? 0)) continue; // a repeat
      this.state.latest[sender] = number;
      this.state.items.push(item);
    }
  }

  show() {
    return this.state.items;
  }
}

export const app = new App();
export const customers = app.stateful(Customer, {
  state: { sender: '', count: 0, outbox: [] },
  methods: { buy: { input: Text }, deliver: { timerOnly: true } },
});
export const warehouses = app.stateful(Warehouse, {
  state: { items: [], latest: {} },
  methods: { receive: { input: z.array(Wish).max(batch) } },
});
