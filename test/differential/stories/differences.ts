import { composeFile, IDLE, type Story, serve, service } from '../story.ts';

/** Where task-org differs on purpose. */
export const differences: Story = {
  name: 'differences',
  files: {
    'conf/level': 'old\n',
    'compose.yaml': composeFile(
      {
        reader: service(IDLE, {
          volumes: ['./conf:/conf:ro'],
          networks: { fixed: { ipv4_address: '192.0.2.9' } },
        }),
        pair: service(serve('pair'), { scale: 2, networks: ['fixed'] }),
      },
      { networks: { fixed: { ipam: { config: [{ subnet: '192.0.2.0/24' }] } } } },
    ),
  },
  behaviours: [
    {
      name: 'an edit of a read-only bind arrives without a restart',
      script: `quiet up -d; echo new >conf/level; inside reader 'cat /conf/level'`,
      prints: 'new',
    },
    {
      name: 'a fixed address is not on the interface',
      script: `inside reader 'hostname -i' | grep -c 192.0.2.9`,
      prints: '1',
      difference: {
        prints: '0',
        announcement: "is not on the container's interface",
        manual: "not on the container's interface",
      },
    },
    {
      name: 'a scaled service has one address',
      script: `inside reader 'nslookup -type=a pair' | grep -c '^Address: '`,
      prints: '2',
      difference: { prints: '1', announcement: 'one balanced address', manual: 'one balanced address' },
    },
    {
      name: 'pause is refused',
      script: 'fails compose pause reader; quiet down -t 1',
      prints: 'succeeded',
      difference: { prints: 'failed', announcement: 'compose pause is not supported', manual: '`pause`' },
    },
  ],
};
