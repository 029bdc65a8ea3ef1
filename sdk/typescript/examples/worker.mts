import { app } from './chat.mjs';

await app.worker('chat-1').start();
