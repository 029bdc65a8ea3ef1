import { chats } from './chat.mjs';

const answer = await chats.key('conv-17').say({ text: 'hello' });
console.log(answer.lines);

const call = await chats.key('conv-17', { release: true }).say.start({ text: 'goodbye' });
let text = '';
for await (const chunk of call) text = chunk.restart ? '' : text + chunk.text;
console.log(text, await call.result());
