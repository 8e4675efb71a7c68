import { composeFile, IDLE, IMAGE, type Story, service } from '../story.ts';

/** Converts data of an older version for longer than the health check waits, and refuses data of a newer one. */
const START = `have=$(cat /data/schema 2>/dev/null || echo $VERSION)
[ "$have" -le $VERSION ] || exit 1
echo $VERSION >/data/schema
[ "$have" = $VERSION ] || sleep 8
echo v$VERSION >/tmp/index.html; httpd -h /tmp; ${IDLE}`;

export const upgrade: Story = {
  name: 'upgrade',
  files: {
    start: START,
    Dockerfile: `FROM ${IMAGE}\nARG VERSION=1\nENV VERSION=$VERSION\nCOPY start /start\nRUN echo shipped >/data/readme\nCMD ["sh", "/start"]\n`,
    'compose.yaml': composeFile(
      {
        app: {
          build: '.',
          restart: 'unless-stopped',
          ports: ['8105:80'],
          volumes: ['data:/data', '/cache'],
          healthcheck: { test: 'wget -qO- http://127.0.0.1/', interval: '500ms', retries: 3 },
        },
      },
      { volumes: { data: {} } },
    ),
  },
  behaviours: [
    {
      name: "up builds a missing image, and a new volume starts with the image's files",
      script: `quiet up -d; soon v1 fetch 8105; inside app 'cat /data/readme; echo anonymous >/cache/file'`,
      prints: 'v1\nshipped',
    },
    {
      name: 'an upgrade may convert its data for longer than the health check waits',
      script: 'quiet build --build-arg VERSION=2; fetch 8105; quiet up -d; soon v2 fetch 8105',
      prints: 'v1\nv2',
    },
    {
      name: 'an anonymous volume outlives an upgrade',
      script: `inside app 'cat /cache/file'`,
      prints: 'anonymous',
    },
    {
      name: 'down --rmi local removes the built image and keeps the others',
      script: `quiet down -v --rmi local; docker images -q upgrade-app | wc -l; docker images -q ${IMAGE} | wc -l`,
      prints: '0\n1',
    },
  ],
};

const REPOSITORY = '127.0.0.1:5000/app';
/** Pushes a new image under the same tag, as someone else would: the local tag stays where it was. */
const publish = (version: number): string => `old=$(docker images -q ${REPOSITORY})
  printf 'FROM ${IMAGE}\\nENV VERSION=${version}\\n' | docker build -q -t ${REPOSITORY} - >&2
  docker push ${REPOSITORY} >&2; docker rmi ${REPOSITORY} >&2; [ -z "$old" ] || docker tag $old ${REPOSITORY}`;
const VERSION = `inside app 'echo $VERSION'`;

export const pull: Story = {
  name: 'pull',
  files: {
    '.env': 'POLICY=missing\n',
    'registry.yaml': `{version: 0.1, storage: {inmemory: {}}, http: {addr: '127.0.0.1:5000'}}`,
    'compose.yaml': composeFile({ app: service(IDLE, { image: REPOSITORY, pull_policy: '$POLICY' }) }),
  },
  behaviours: [
    {
      name: 'up --pull never fails for a missing image, and up pulls it',
      script: `setsid -f docker-registry serve registry.yaml >registry.log 2>&1 </dev/null
        soon '{}' curl -s --noproxy '*' http://127.0.0.1:5000/v2/ >&2
        ${publish(1)}; fails compose up -d --pull never; quiet up -d --quiet-pull; ${VERSION}`,
      prints: 'failed\n1',
    },
    {
      name: 'neither up nor pull alone follows a moved tag, but pull and then up does',
      script: `${publish(2)}; quiet up -d; ${VERSION}; quiet pull; ${VERSION}; quiet up -d; ${VERSION}`,
      prints: '1\n1\n2',
    },
    {
      name: 'up --pull always follows it',
      script: `${publish(3)}; quiet up -d --pull always; ${VERSION}`,
      prints: '3',
    },
    {
      name: 'pull_policy: always follows it, and restarts nothing if it has not moved',
      script: `${publish(4)}; export POLICY=always; quiet up -d; ${VERSION}; inside app 'touch /mark'; quiet up -d; inside app 'ls /mark'; quiet down`,
      prints: '4\n/mark',
    },
  ],
};
