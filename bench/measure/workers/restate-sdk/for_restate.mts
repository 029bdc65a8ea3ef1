// Restate's TypeScript worker for `make peer-bench`. It listens at the port in the variable PORT.
import { createServer } from 'node:http2';
import { createEndpointHandler, type ObjectContext, object } from '@restatedev/restate-sdk';

type Message = { n: number };

const stepsPerCall = 10;

// The SDK needs this function of Node.js 22, and Limpet's tests run with Node.js 20.
Promise.withResolvers ??= <T,>() => {
  const result = {} as PromiseWithResolvers<T>;
  result.promise = new Promise<T>((resolve, reject) => Object.assign(result, { resolve, reject }));
  return result;
};

const echo = object({
  name: 'echo',
  handlers: {
    async run(_: ObjectContext, message: Message): Promise<number> {
      return message.n;
    },
  },
});

const counter = object({
  name: 'counter',
  handlers: {
    async run(context: ObjectContext, message: Message): Promise<number> {
      const count = ((await context.get<number>('count')) ?? 0) + message.n;
      context.set('count', count);
      return count;
    },
  },
});

const steps = object({
  name: 'steps',
  handlers: {
    async run(context: ObjectContext, { n }: Message): Promise<number> {
      for (let i = 0; i < stepsPerCall; i++) n = await context.run('identity', () => n);
      return n;
    },
  },
});

createServer(createEndpointHandler({ services: [echo, counter, steps] })).listen(Number(process.env.PORT), '127.0.0.1');
