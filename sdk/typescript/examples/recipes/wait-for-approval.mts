import { App, AppError, Stored } from 'limpet';
import { z } from 'zod';

class Refund extends Stored<{ status: string; cents: number }> {
  ask(cents: number) {
    if (this.state.status === 'new') {
      this.state = { status: 'waiting', cents };
      this.timer('deadline', { after: '3d' }).decide(false);
    }
    if (cents !== this.state.cents) throw new AppError('other_amount', `The request is for ${this.state.cents} cents.`);
    return this.state.status;
  }

  decide(approved: boolean) {
    if (this.state.status === 'waiting') {
      this.state.status = approved ? 'approved' : 'declined';
      this.cancelTimer('deadline');
    }
    return this.state.status;
  }
}

export const app = new App();
export const refunds = app.stateful(Refund, {
  state: { status: 'new', cents: 0 },
  methods: {
    ask: { input: z.int().positive().max(1_000_000) },
    decide: { input: z.boolean() }, // otherwise, the text "no" would approve
  },
});
