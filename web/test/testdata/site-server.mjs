// The server of one key in the tests of pages. The arguments are the key, and the file in which it records each request.
// It protects nothing itself: it accepts all origins, and lets browsers cache its files.
import { createHash } from 'node:crypto';
import { appendFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';

const [key, file] = process.argv.slice(2);
const record = (request, body) => appendFileSync(file, `${JSON.stringify({ method: request.method, url: request.url, headers: request.headers, body })}\n`);

// The page reports each place in which a browser could have left the ticket.
const page = `<!doctype html><link rel="icon" href="data:,"><h1>${key}</h1><script>
window.reported = (async () => fetch('/report', { method: 'POST', body: JSON.stringify([
  location.href, document.referrer, document.cookie, await window.cookieStore?.getAll(), window.name,
  navigation.entries().map((entry) => entry.url), navigation.activation?.from?.url, performance.getEntries(),
]) }).then((answer) => answer.status))();
</script>`;

const server = createServer(async (request, answer) => {
  record(request, await text(request));
  const { pathname, searchParams } = new URL(request.url, 'http://server');
  const send = (type, body, headers) => answer.writeHead(200, { 'Content-Type': type, ...headers }).end(body);
  const cached = { 'Cache-Control': 'max-age=3600' };
  if (pathname === '/redirect') answer.writeHead(302, { Location: searchParams.get('to') }).end();
  else if (pathname === '/header') send('text/plain', key, Object.fromEntries(searchParams));
  else if (pathname === '/cookies') send('text/plain', request.headers.cookie ?? '');
  else if (pathname === '/login') answer.writeHead(303, { Location: `http://${request.headers.host}/home`, 'Set-Cookie': 'login=ada; HttpOnly; SameSite=Strict' }).end();
  else if (pathname === '/unframed') send('text/html', page, { 'X-Frame-Options': 'DENY', 'Content-Security-Policy': "frame-ancestors 'none'" });
  else if (pathname.endsWith('.js')) send('text/javascript', `self.loadedFrom = '${key}';`, { ...cached, 'Access-Control-Allow-Origin': '*' });
  else if (pathname === '/cached') send('text/html', page, { ...cached, 'No-Vary-Search': 'params' });
  else if (request.headers['sec-fetch-mode'] === 'navigate') send('text/html', page, { 'Referrer-Policy': 'unsafe-url' });
  else send('text/plain', key);
});

// A WebSocket gets one message with the key.
server.on('upgrade', (request, socket) => {
  record(request, '');
  const accept = createHash('sha1').update(`${request.headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest('base64');
  socket.write(`HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ${accept}\r\n\r\n`);
  socket.write(Buffer.concat([Buffer.from([0x81, key.length]), Buffer.from(key)]));
  socket.on('data', () => socket.end()).on('error', () => {});
});
server.listen(Number(process.env.PORT), '127.0.0.1');
