import { app } from './support.mjs';

await app.worker('support').start();
