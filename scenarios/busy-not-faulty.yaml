name: busy-not-faulty
description: |
  Ten minutes of CPU saturation with 5 % packet loss: no machine is reported faulty, and nothing moves.
topology: { peers: 3, runtime: docker }
network: { lossPercent: 5 }
load:
  - { at: 0s, run: { name: web, onPartition: keep }, count: 3 }
faults:
  - { at: 2s, do: cpu-saturate, target: all, whenSettled: true, undoAfter: 10m }
expectations:
  tasksLost: 0
  noHealthyMoved: true
  machinesFaulty: 0
  peersAlive: 3
