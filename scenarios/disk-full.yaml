name: disk-full
description: |
  The disk of an exclusive task's machine fills up; it is reported, and the task moves.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: db, onPartition: stop } }
faults:
  - { at: 2s, do: disk-fill, target: 'holder:db', whenSettled: true, undoAfter: 50s }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  recoveries: 1
  faultReportedWithinMs: 30s
  machinesFaulty: 1
  faultsCleared: true
  peersAlive: 3
