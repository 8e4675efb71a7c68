name: kill-master
description: |
  The master loses power while it holds tasks, exclusive ones too; the next master restarts them, each at most once.
topology: { peers: 5, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: keep, replicas: 5 } }
  - { at: 0s, run: { name: ledger, onPartition: stop }, count: 5 }
faults:
  - { at: 2s, do: kill-master, whenSettled: true }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  recoveries: 1
  recoveryMaxMs: 7s
  settledWithinMs: 15s
  noHealthyMoved: true
  peersAlive: 4
