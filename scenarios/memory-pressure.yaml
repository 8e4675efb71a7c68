name: memory-pressure
description: |
  One machine keeps running out of memory; its peer survives, and no task is lost.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: db, onPartition: stop } }
faults:
  - { at: 2s, do: memory-exhaust, target: 'holder:db', whenSettled: true, undoAfter: 30s }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  noHealthyMoved: true
  machinesFaulty: 0
  peersAlive: 3
