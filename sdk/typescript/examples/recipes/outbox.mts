import { App, Stored } from 'limpet';

type Wish = { sender: string; number: number; item: string };

class Customer extends Stored<{ count: number; outbox: Wish[] }> {
  buy(item: string) {
    this.state.outbox.push({ sender: this.key, number: ++this.state.count, item });
    this.timer('deliver').deliver();
    return this.state.count;
  }

  async deliver() {
    const wish = this.state.outbox.shift();
    if (wish) await warehouses.key('main').receive(wish);
    if (this.state.outbox.length > 0) this.timer('deliver').deliver();
  }
}

class Warehouse extends Stored<{ items: string[]; latest: Record<string, number> }> {
  receive({ sender, number, item }: Wish) {
    if (number <= (this.state.latest[sender] ?? 0)) return; // a repeat
    this.state.latest[sender] = number;
    this.state.items.push(item);
  }

  show() {
    return this.state.items;
  }
}

export const app = new App();
export const customers = app.stateful(Customer, { state: { count: 0, outbox: [] } });
export const warehouses = app.stateful(Warehouse, { state: { items: [], latest: {} } });
