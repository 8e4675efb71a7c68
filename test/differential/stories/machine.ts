import { composeFile, IDLE, type Story, service } from '../story.ts';
import { ALLOWED } from '../suite.ts';

const sharing = service(IDLE, { volumes: [`${ALLOWED}/vault:/vault`] });

export const hostPaths: Story = {
  name: 'paths',
  files: { 'compose.yaml': composeFile({ writer: sharing, first: sharing, second: sharing }) },
  behaviours: [
    {
      name: 'a missing host path is created',
      script: `quiet up -d writer; inside writer 'echo shared >/vault/file; ls /vault'`,
      prints: 'file',
    },
    {
      name: 'services that bind it later see the same files',
      script: `quiet up -d; inside first 'cat /vault/file'; inside second 'cat /vault/file'`,
      prints: 'shared\nshared',
    },
    {
      name: 'its files outlive down -v',
      script: `quiet down -v; quiet up -d second; inside second 'cat /vault/file'; quiet down`,
      prints: 'shared',
    },
  ],
};

/** HTTP/1.0 over the socket, with the machine's curl in the reader's file system. */
const ask = (path: string): string =>
  `curl -s --unix-socket /proc/$(pgrep -xf 'sleep 4343')/root/var/run/docker.sock 'http://docker${path}'`;

export const socket: Story = {
  name: 'socket',
  files: {
    'compose.yaml': composeFile({
      proxy: service(`sleep 4343 & ${IDLE}`, { volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro'] }),
      site: service(IDLE, { expose: [8000], labels: { 'site.host': 'example.test' }, deploy: { replicas: 2 } }),
    }),
  },
  behaviours: [
    {
      name: "a proxy lists containers by label, with Compose's labels",
      script: `quiet up -d; numbers() {
          ${ask('/containers/json?filters=%7B%22label%22%3A%5B%22site.host%22%5D%7D')} |
            grep -oE '"com.docker.compose.(container-number|project|service)":"[a-z0-9]*"' | cut -d '"' -f 4 | sort | xargs
        }; soon '1 2 site site socket socket' numbers`,
      prints: '1 2 site site socket socket',
    },
    {
      name: 'it sees the ports of expose',
      script: `${ask('/containers/json')} | grep -o '"PrivatePort":8000' | wc -l
        docker ps -q --filter label=site.host --filter expose=8000 | wc -l`,
      prints: '2\n2',
    },
  ],
};
