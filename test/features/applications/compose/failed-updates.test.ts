import { describe, expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { waitForStack } from '#features/applications/compose/cli/wait.ts';
import type { DeployView } from '#features/applications/compose/schemas.ts';

const steps = ['db', 'web'].map((task) => ({ task, revision: 1 })) as DeployView['steps'];
const view = (name: string, status: string, progress: string, message: string) => ({
  ...{ name, service: name, slots: [], node: '', error: '', state: 'running', progress },
  update: { revision: 3, status, message, updated: 1 },
});
const web = view('web', 'rolled-back', 'ready', 'its dependency db failed');

function up(...answers: object[][]): Promise<void> {
  const client = { get: async () => ({ tasks: answers.shift() }) } as unknown as ApiClient;
  return waitForStack(client, 'shop', ['db', 'web'], { steps });
}

it('up waits for every rollback, and says what happened to each service', async () => {
  const db = (status: string, progress: string) => view('db', status, progress, 'kept as a branch');
  await expect(up([db('rolling-back', 'waiting'), web], [db('rolled-back', 'ready'), web])).rejects.toThrow(
    'update of db rolled back: kept as a branch\nupdate of web rolled back: its dependency db failed',
  );
});

it('up fails if the version that it returns to stays unhealthy', async () => {
  await expect(up([view('db', 'rolling-back', 'unhealthy', 'crashed')])).rejects.toThrow('db rolling back: crashed');
});

describe('a service whose earlier update is paused', () => {
  const app = (progress: string) => ({
    ...view('app', 'paused', progress, 'to go back'),
    slots: [{ state: 'running' }],
    ingress: [],
  });
  function upWith(action: string, ...progress: string[]): Promise<void> {
    const client = { get: async () => ({ tasks: [app(progress.shift() ?? '')] }) } as unknown as ApiClient;
    const steps = [
      { task: 'app', action: 'unchanged', revision: 3 },
      { task: 'db', action, revision: 1 },
    ];
    return waitForStack(client, 'shop', ['app'], { steps: steps as DeployView['steps'] });
  }

  it('may be repaired by the change of another', () => upWith('update', 'waiting', 'started', 'ready'));

  it('fails an up that changes nothing', async () => {
    await expect(upWith('unchanged', 'started')).rejects.toThrow('update of app paused: to go back');
  });
});

it('after a failed migration, up prints the way back of the service that waited for it', async () => {
  const migration = view('db', 'completed', 'failed', '');
  const answers = [view('web', 'updating', 'waiting', ''), view('web', 'paused', 'waiting', 'to go back')];
  await expect(up(...answers.map((one) => [migration, one]))).rejects.toThrow('update of web paused: to go back');
});

it('a timeout names the service that is stuck, not one that is still starting', async () => {
  const task = (name: string, state: string) => ({
    ...{ name, service: name, node: '', error: '', state, progress: 'waiting' },
    slots: [{ state, health: 'none', error: '', reason: '', detail: '' }],
  });
  const client = { get: async () => ({ tasks: [task('db', 'starting'), task('web', 'pending')] }) };
  await expect(waitForStack(client as never, 'shop', ['db', 'web'], { timeoutMs: 1 })).rejects.toThrow(
    'web did not come up',
  );
});

describe('an image that has not reached the machine of a copy', () => {
  async function wait(options: object, polls: number) {
    const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
    onTestFinished(() => write.mockRestore());
    const db = { name: 'db', service: 'db', slots: [], node: '', error: '', state: 'running', progress: 'ready' };
    let asked = 0;
    const get = async () => ({ tasks: [{ ...db, ingress: [], ...(asked++ < polls && { imageMissingOn: ['n2'] }) }] });
    await waitForStack({ get } as never, 'shop', ['db'], options);
    return { asked, text: write.mock.calls.map(([text]) => text).join('') };
  }

  it('is awaited by up --wait', async () => {
    const { asked, text } = await wait({ healthy: true }, 2);
    expect(asked).toBe(3);
    expect(text).toContain('the image of db is not on n2 yet');
    expect(text).not.toContain('a failover would take longer');
  });

  it('is only a warning when the time is up', async () => {
    expect((await wait({ healthy: true, timeoutMs: 1 }, Infinity)).text).toContain('a failover would take longer');
  });

  it('does not delay a plain up', async () => {
    expect((await wait({}, Infinity)).asked).toBe(1);
  });
});
