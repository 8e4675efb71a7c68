// A POST appends its body to a file in the task's volume, and every request is answered with that file.
// The README runs it as a process task, whose volume at /data is ./data.
import { appendFileSync, readFileSync } from 'node:fs';
import { createServer } from 'node:http';

const FILE = 'data/notes.txt';
appendFileSync(FILE, '');

createServer((request, response) => {
  let body = '';
  request.setEncoding('utf8');
  request.on('data', (text) => {
    body += text;
  });
  request.on('end', () => {
    if (request.method === 'POST') appendFileSync(FILE, `${body}\n`, { flush: true });
    response.end(readFileSync(FILE));
  });
}).listen(Number(process.env.PORT), '127.0.0.1');
