import { App, AppError, currentCall, log, Stored } from 'limpet';
import { z } from 'zod';

async function askBank(order: string, cents: number) {
  console.log(`charging ${cents} cents for ${order}`); // call your payment service here
}

class Order extends Stored<{ status: string; cents: number }> {
  pay(cents: number) {
    if (this.state.status === 'new') {
      this.state = { status: 'paying', cents };
      this.timer('charge').charge(cents);
    }
    if (cents !== this.state.cents) throw new AppError('other_amount', `The payment is for ${this.state.cents} cents.`);
    return this.state.status;
  }

  async charge(cents: number) {
    try {
      await currentCall().step('bank', () => askBank(this.key, cents), { atMostOnce: true });
      this.state.status = 'paid';
    } catch (error) {
      log.error(`ask the bank about the order ${this.key}: ${error}`);
      this.state.status = 'unknown';
    }
  }
}

export const app = new App();
export const orders = app.stateful(Order, {
  state: { status: 'new', cents: 0 },
  methods: { pay: { input: z.int().positive().max(1_000_000) }, charge: { timerOnly: true } },
});
