import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { deviceMappings } from '#adapters/docker/devices.ts';
import { readOfferedDevices } from '#adapters/host/devices.ts';
import { GpuAllocator } from '#driver/gpu-allocator.ts';
import { observed, wanted } from '#test/core/reconcile/machine.ts';

const file = (PathOnHost: string, PathInContainer = PathOnHost, CgroupPermissions = 'rwm') => ({
  PathOnHost,
  PathInContainer,
  CgroupPermissions,
});

test('a machine offers its character devices by class and by path', () => {
  const root = mkdtempSync(join(tmpdir(), 'devices-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const name of ['fuse', 'ttyACM0', 'video0', 'net/tun', 'tty1', 'mem']) {
    mkdirSync(dirname(join(root, 'dev', name)), { recursive: true });
    symlinkSync('/dev/null', join(root, 'dev', name));
  }
  writeFileSync(join(root, 'dev/plain'), '');
  expect(readOfferedDevices(root, []).join(' ')).toBe(
    'camera fuse serial video /dev/fuse /dev/net /dev/net/tun /dev/ttyACM0 /dev/video0',
  );
});

test('classes, paths and assigned GPUs reach the engine', () => {
  const spec = { gpus: 2, devices: ['serial', 'gpu', '/dev/video2:/dev/video0:r', '/dev/snd/:rw'] };
  expect(deviceMappings(spec, ['1', '/dev/dri/renderD129'], () => ['/dev/kfd', '/dev/ttyUSB0', '/dev/fuse'])).toEqual({
    DeviceRequests: [{ Driver: '', DeviceIDs: ['1'], Capabilities: [['gpu']] }],
    Devices: [
      file('/dev/dri/renderD129'),
      file('/dev/kfd'),
      file('/dev/ttyUSB0'),
      file('/dev/video2', '/dev/video0', 'r'),
      file('/dev/snd', '/dev/snd', 'rw'),
    ],
  });
});

test('running and starting replicas never share a GPU', async () => {
  const earlier = { replicaId: 'earlier', running: true, gpuIds: ['0'] };
  const gpus = new GpuAllocator({ installed: async () => ['0', '1', '2'], replicas: async () => [earlier] });
  const both = await Promise.all([1, 2].map((g) => gpus.assign(wanted(g, { gpus: 1 }))));
  expect(both.map((replica) => replica.gpuIds)).toEqual([['1'], ['2']]);
  await expect(gpus.assign(wanted(3, { gpus: 1 }))).rejects.toThrow('0 of 3 free');
  for (const replica of both) gpus.startEnded(observed(replica).replicaId);
  earlier.running = false;
  expect((await gpus.assign(wanted(4, { gpus: 1, allGpus: true }))).gpuIds).toEqual(['0', '1', '2']);
});
