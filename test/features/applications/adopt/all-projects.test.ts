import { afterEach, describe, expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { adopt } from '#features/applications/adopt/cli/adopt.ts';
import type { AdoptFlags } from '#features/applications/adopt/cli/adopt-flags.ts';
import { moveIn } from '#features/applications/adopt/cli/move-in.ts';
import { TaskOrgError } from '#model/errors.ts';

const session = vi.hoisted(() => ({ interruption: new AbortController(), said: [] as string[] }));

vi.mock('#features/applications/adopt/cli/local-move.ts', () => ({
  requireLocalPeer: async () => ({ dataDir: '/data' }),
  say: (line: string) => session.said.push(line),
  withJournal: (...args: [object, object, string, (ctx: object, signal: AbortSignal) => unknown]) =>
    args[3]({}, session.interruption.signal),
}));
vi.mock('#features/applications/adopt/cli/move-in.ts', () => ({ moveIn: vi.fn() }));
vi.mock('#features/applications/adopt/cli/print-plan.ts');
vi.mock('#features/applications/adopt/docker/inventory.ts', () => ({ listContainers: async () => [], nameOf: String }));
vi.mock('#features/applications/adopt/plan/find-project.ts', () => ({
  projectsIn: () => ['a', 'b', 'c'],
  findProject: async (_: unknown, name: string) => ({ name }),
}));
vi.mock('#features/applications/adopt/plan/plan.ts', () => ({
  planAdoption: async (...args: object[]) => ({
    ...args[2],
    needs: [],
    others: [],
    loads: [],
    folders: [],
    containers: [],
    prepared: { draft: { tasks: [] } },
  }),
}));
vi.mock('#features/applications/adopt/plan/needs.ts', () => ({ capacityWarnings: async () => [] }));
vi.mock('#features/applications/adopt/plan/view.ts', () => ({
  viewPlan: async () => ({ risks: [], scripts: [], services: [] }),
}));
vi.mock('#features/network/https-domains/client.ts', () => ({ readClusterAddress: async () => ({}) }));
vi.mock('#terminal/output.ts', () => ({ note() {}, print() {}, printWarnings() {}, printError: () => 1 }));

afterEach(() => {
  process.exitCode = undefined;
  session.interruption = new AbortController();
});

describe('adopt --all', () => {
  /** Returns the projects that were tried, and what the command threw. */
  async function adoptAll(failureOfB: () => TaskOrgError) {
    const tried: string[] = [];
    vi.mocked(moveIn).mockImplementation(async (_ctx, _peer, { name }) => {
      tried.push(name);
      if (name === 'b') throw failureOfB();
      return { downtimeMs: 0 };
    });
    const client = { get: async (_: string) => ({}) } as ApiClient;
    const error = await adopt(client, undefined, { all: true, yes: true } as AdoptFlags).catch((one: unknown) => one);
    return { tried, error };
  }

  it('goes on after a project that fails, names it at the end, and fails', async () => {
    expect(await adoptAll(() => new TaskOrgError('refused', 'no device'))).toEqual({ tried: ['a', 'b', 'c'] });
    expect([session.said.at(-1), process.exitCode]).toEqual([expect.stringContaining('of b failed'), 1]);
  });

  it('stops if the outcome of a move is unknown', async () => {
    const error = new TaskOrgError('unreachable', 'no master');
    expect(await adoptAll(() => error)).toEqual({ tried: ['a', 'b'], error });
  });

  it('stops after Ctrl-C', async () => {
    const error = new TaskOrgError('refused', 'back under Docker');
    const interrupt = () => {
      session.interruption.abort();
      return error;
    };
    expect(await adoptAll(interrupt)).toEqual({ tried: ['a', 'b'], error });
  });
});
