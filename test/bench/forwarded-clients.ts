import { NetworkLab, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { type BenchReport, compare, type Series } from './report.ts';
import { type BenchContext, inTurn, onHosts } from './rig.ts';

// A client on host 4 connects to an ingress port of host 1, whose replica is on host 2.

const [ENTRY, REPLICA, CLIENT] = [1, 2, 4];
const [IPERF_PORT, ECHO_PORT] = [5201, 5202];
const EXCHANGES = 2000;

const ECHO_SERVER = `net.createServer({ noDelay: true }, (socket) => socket.on('error', () => {}).pipe(socket)).listen(${ECHO_PORT})`;
/** Prints the median in microseconds. */
const echoClient = (address: string): string => `const times = []; let sentAt;
const send = () => { sentAt = performance.now(); socket.write('x'); };
const socket = net.connect({ host: '${address}', port: ${ECHO_PORT}, noDelay: true }, send).on('data', () => {
  if (times.push(performance.now() - sentAt) < ${EXCHANGES}) return send();
  console.log(String(times.sort((a, b) => a - b)[${EXCHANGES / 2}] * 1000)); socket.destroy();
})`;

export async function benchForwardedClients(context: BenchContext): Promise<BenchReport> {
  const pairs: { ours: Series; reference: Series; better: 'smaller' | 'larger' }[] = [];
  await onHosts(context, CLIENT, true, async (lab) => {
    const net = new NetworkLab(lab);
    try {
      await net.form();
      const ports = [80, IPERF_PORT, ECHO_PORT].map((port) => ({ host: port, container: port, mode: 'ingress' }));
      await net.run(webServer('sink', { ...onHost(REPLICA), ports }));
      const enter = (await net.enter(REPLICA, 'sink')).split(' ');
      await lab.spawn(REPLICA, 'iperf3', [...enter, 'iperf3', '-s']);
      await lab.spawn(REPLICA, 'echo', [...enter, process.execPath, '-e', ECHO_SERVER]);
      const [entry, client] = [lab.address(ENTRY), lab.address(CLIENT)];
      const subnet = (await net.ready('sink')).address.replace(/\d+$/, '0');
      const table = await net.sh(ENTRY, "nft list tables ip | grep -o 'taskorg_.*'");

      // The rules translate a client that they take for the replica's own machine.
      const element = `ip ${table} own_clients '{ ${client} . ${subnet} }'`;
      async function choosePath(keepsAddress: boolean): Promise<void> {
        await net.sh(ENTRY, `nft ${keepsAddress ? 'delete' : 'add'} element ${element}`);
        const seen = await net.sh(CLIENT, `busybox wget -Yoff -qO- http://${entry}/cgi-bin/client`);
        if (seen.includes(client) !== keepsAddress) throw new Error(`the replica sees ${seen}`);
      }
      const iperf = (flags: string) => async () =>
        JSON.parse(await net.sh(CLIENT, `iperf3 -J -t 2 ${flags} -c ${entry}`)).end.sum_received.bits_per_second / 1e9;
      const echo = async () => Number(await lab.run(CLIENT, [process.execPath, '-e', echoClient(entry)]));
      const measures = [
        { name: 'round trip', unit: 'µs', better: 'smaller', measure: echo },
        { name: 'upload', unit: 'Gbit/s', better: 'larger', measure: iperf('') },
        { name: 'download', unit: 'Gbit/s', better: 'larger', measure: iperf('-R') },
      ] as const;

      for (const transport of ['wireguard', 'vxlan']) {
        await net.useTransport(transport);
        for (const { name, unit, better, measure } of measures) {
          const side = (subject: string, keepsAddress: boolean) => ({
            subject,
            trials: context.trials,
            trial: () => choosePath(keepsAddress).then(measure),
          });
          const measured = await inTurn(context, [side('address kept', true), side('address translated', false)]);
          const metric = `${name} over ${transport}`;
          const [ours, reference] = Array.from(measured, ([subject, samples]) => ({ subject, metric, unit, samples }));
          if (ours && reference) pairs.push({ ours, reference, better });
        }
      }
    } finally {
      net.fleet.close();
    }
  });
  return {
    name: 'forwarded-clients',
    setting: [
      `a client enters at another machine than the replica's; iperf3 for 2 s; median of ${EXCHANGES} exchanges of one byte`,
    ],
    series: pairs.flatMap(({ ours, reference }) => [ours, reference]),
    comparisons: pairs.flatMap(({ ours, reference, better }) => compare(ours.metric, ours, reference, better) ?? []),
  };
}
