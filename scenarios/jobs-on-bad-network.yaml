name: jobs-on-bad-network
description: |
  Bursts of batch jobs arrive over a slow, lossy network, and the master loses power; every job still succeeds.
topology: { peers: 3, runtime: process }
network: { delay: 20ms, jitter: 10ms, lossPercent: 1 }
stress: { pattern: bursty, lambda: 0.3, duration: 10s, tasks: [1, 2], runTime: [200ms, 1s], strategy: best-fit-decreasing }
load: []
faults:
  - { at: 4s, do: kill-master, undoAfter: 4s }
expectations:
  jobsLost: 0
  peersAlive: 3
