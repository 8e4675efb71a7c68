import { closeSync, openSync, readSync } from 'node:fs';
import { join } from 'node:path';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';

// A client under load, inside one of the hosts: it counts in redis, one INCR after the other, wherever redis answers, and notes each
// acknowledged value with its time.

/** Plain JavaScript, since the host runs it: argv is the log's path, MiB to store first, the port, then addresses. */
const PROGRAM = `
const [log, fill, port, ...hosts] = process.argv.slice(1);
const net = require('node:net'), out = require('node:fs').openSync(log, 'a');
let filled = 0;
// All at once: a host without power says nothing, and is not to be waited for.
function find() {
  let found = false;
  const probe = (host) => {
    if (found) return;
    const socket = net.connect({ host, port: Number(port) });
    const patience = setTimeout(() => socket.destroy(), 250);
    socket.on('connect', () => socket.write('PING\\r\\n'));
    socket.on('data', (part) => {
      if (found || part[0] !== 43) return socket.destroy();
      found = true;
      clearTimeout(patience);
      socket.removeAllListeners();
      use(socket);
    });
    socket.on('error', () => {});
    socket.on('close', () => { clearTimeout(patience); setTimeout(probe, 30, host); });
  };
  hosts.forEach(probe);
}
function use(socket) {
  let heard = Date.now(), text = '';
  const watch = setInterval(() => { if (Date.now() - heard > (filled < Number(fill) ? 5000 : 250)) socket.destroy(); }, 25);
  socket.setNoDelay(true);
  const next = () => {
    if (filled >= Number(fill)) return socket.write('INCR n\\r\\n');
    const value = require('node:crypto').randomBytes(1 << 20);
    socket.write('*3\\r\\n$3\\r\\nSET\\r\\n$4\\r\\nf' + String(100 + filled) + '\\r\\n$' + value.length + '\\r\\n');
    socket.write(value);
    socket.write('\\r\\n');
  };
  socket.on('data', (part) => {
    heard = Date.now();
    text += part;
    const end = text.indexOf('\\r\\n');
    if (end < 0) return;
    if (text[0] === '+') filled += 1;
    else if (text[0] === ':') require('node:fs').writeSync(out, heard + ' ' + text.slice(1, end) + '\\n');
    else { socket.destroy(); return; }
    text = text.slice(end + 2);
    next();
  });
  socket.on('error', () => {});
  socket.on('close', () => { clearInterval(watch); find(); });
  next();
}
find();
`;

export interface Acknowledged {
  readonly atMs: number;
  readonly value: number;
}

export class RedisLoad {
  readonly #file: string;
  readonly #process: HostProcess;
  #offset = 0;
  #rest = '';
  readonly all: Acknowledged[] = [];

  private constructor(file: string, process: HostProcess) {
    this.#file = file;
    this.#process = process;
  }

  /** `fillMiB`: stored before the counting begins. `name`: of its log. */
  static async start(
    lab: HostLab,
    name: string,
    from: number,
    hosts: readonly number[],
    port: number,
    fillMiB: number,
  ): Promise<RedisLoad> {
    const log = `${name}-load.log`;
    const command = [
      process.execPath,
      '-e',
      PROGRAM,
      join(lab.homeInside, log),
      String(fillMiB),
      String(port),
      ...hosts.map((host) => lab.address(host)),
    ];
    return new RedisLoad(join(lab.paths(from).home, log), await lab.spawn(from, 'redis-load', command));
  }

  /** Takes in what was acknowledged since the last call. */
  read(): readonly Acknowledged[] {
    let fd: number;
    try {
      fd = openSync(this.#file, 'r');
    } catch {
      return this.all;
    }
    const part = Buffer.allocUnsafe(1 << 20);
    for (let got = readSync(fd, part, 0, part.length, this.#offset); got > 0;) {
      this.#offset += got;
      const lines = (this.#rest + part.toString('latin1', 0, got)).split('\n');
      this.#rest = lines.pop() ?? '';
      for (const line of lines) {
        const [atMs, value] = line.split(' ').map(Number);
        this.all.push({ atMs: atMs ?? 0, value: value ?? 0 });
      }
      got = readSync(fd, part, 0, part.length, this.#offset);
    }
    closeSync(fd);
    return this.all;
  }

  stop(): void {
    this.#process.kill('SIGKILL');
  }
}
