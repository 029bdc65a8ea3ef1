// Starts the worker of a program in this folder: "worker.mts [conversation | support | approval]".
import type { App } from 'limpet';

const { app }: { app: App } = await import(`./${process.argv[2] ?? 'conversation'}.mjs`);
await app.worker('conversations').start();
