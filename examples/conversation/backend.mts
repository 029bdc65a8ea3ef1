// Serves the page and its tickets. "backend.mts [PORT]" starts it.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { conversations } from './conversation.mjs';

const page = readFileSync(new URL('index.html', import.meta.url));
const script = readFileSync(new URL('dist/page.js', import.meta.url));

createServer((request, response) => {
  if (request.method === 'POST' && request.url === '/ticket') {
    const user = 'ada'; // Take this from your login. It is also the key of the conversation.
    conversations.createTicket(user, { user, methods: ['chat', 'messages', 'stop'], watch: true }).then(
      (ticket) => response.end(ticket),
      (error) => {
        console.error(error);
        response.writeHead(503).end();
      },
    );
  } else if (request.url === '/page.js') response.setHeader('Content-Type', 'text/javascript').end(script);
  else response.setHeader('Content-Type', 'text/html').end(page);
}).listen(Number(process.argv[2] ?? 8000), '127.0.0.1');
