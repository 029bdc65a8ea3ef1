import { App, Stored, step } from 'limpet';

async function askBank(order: string, cents: number) {
  console.log(`charging ${cents} cents for ${order}`); // call your payment service here
}

class Order extends Stored<{ status: string }> {
  pay(cents: number) {
    if (this.state.status === 'new') {
      this.state.status = 'paying';
      this.timer('charge').charge(cents);
    }
    return this.state.status;
  }

  async charge(cents: number) {
    if (this.state.status !== 'paying') return;
    try {
      await step('bank', () => askBank(this.key, cents), { atMostOnce: true });
      this.state.status = 'paid';
    } catch {
      this.state.status = 'unknown';
    }
  }
}

export const app = new App();
export const orders = app.stateful(Order, { state: { status: 'new' } });
