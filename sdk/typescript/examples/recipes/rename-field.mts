import { App, Stored } from 'limpet';
import { z } from 'zod';

const Details = z.preprocess(
  (stored: { name?: string }) => ({ nickname: stored.name, ...stored }),
  z.object({ nickname: z.string().default('') }),
);

class Profile extends Stored<z.output<typeof Details>> {
  greet() {
    return `Hello, ${this.state.nickname}`;
  }

  rename(nickname: string) {
    this.state.nickname = nickname;
  }
}

export const app = new App();
export const profiles = app.stateful(Profile, {
  state: Details,
  version: 2,
  methods: { rename: { input: z.string() } },
});
