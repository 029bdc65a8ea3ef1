// A server for tests of ports. It answers with its process, its arguments and its environment.
import { createServer } from 'node:http';

createServer((_request, response) => {
  const answer = JSON.stringify({
    pid: process.pid,
    args: process.argv.slice(2),
    cwd: process.cwd(),
    env: process.env,
  });
  response.end(answer);
}).listen(Number(process.env.PORT), '127.0.0.1');
