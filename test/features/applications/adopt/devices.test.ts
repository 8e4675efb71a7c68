import { describe, expect, it } from 'vitest';
import { expectDevices } from '#features/applications/adopt/plan/devices.ts';
import { waitingServices } from '#features/applications/adopt/plan/waiting.ts';
import type { Load, Machine } from '#features/applications/adopt/plan/space.ts';
import type { TaskSpec } from '#model/task-spec.ts';

describe('the devices in the plan of an adoption', () => {
  const here = { name: 'nas', devices: ['/dev/net/tun'] as readonly string[] } as Machine;
  const specWith = (device: string, more: Partial<TaskSpec> = {}) =>
    ({ name: 'tv-app', service: 'app', replicas: 1, devices: [device], ...more }) as TaskSpec;

  it.each(['/dev/net/tun', '/dev/zero:/dev/ttyUSB0:rwm', '/dev/null:/dev/dri:rwm'])('may include %s', (device) => {
    expect(() => expectDevices([specWith(device)], [], here)).not.toThrow();
  });

  it('must be offered by this machine, unless the service need not start here', () => {
    const check = (more: Partial<TaskSpec>) => () => expectDevices([specWith('/dev/sda:/dev/disk:r', more)], [], here);
    expect(check({})).toThrow('app needs /dev/sda, which nas does not offer to tasks');
    expect(check({ replicas: 0 })).not.toThrow();
    expect(check({ mode: 'global' })).not.toThrow();
  });

  it("must be offered by the machine that gets the data of the service's group", () => {
    const load = {
      spec: { name: 'tv-db' },
      to: { ...here, name: 'pi', devices: ['serial'] as readonly string[] },
    } as Load;
    expect(() => expectDevices([specWith('/dev/net/tun', { group: 'tv-db' })], [load], here)).toThrow('which pi does');
  });
});

it('a service waits for its machine if no other one has its device', () => {
  const specs = [{ service: 'tv', constraints: [], devices: ['/dev/ttyUSB0'], volumes: [] } as never];
  const reason = 'no other machine has /dev/ttyUSB0';
  expect(waitingServices(specs, [], [{ devices: [] }])).toEqual([{ service: 'tv', reason }]);
  expect(waitingServices(specs, [], [{ devices: [] }, { devices: ['/dev/ttyUSB0'] }])).toEqual([]);
});
