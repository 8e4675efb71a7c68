name: disk-read-only
description: |
  The disk of an exclusive task's machine turns read-only; the task moves, and the machine returns after a reboot.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: db, onPartition: stop } }
faults:
  - { at: 2s, do: disk-read-only, target: 'holder:db', whenSettled: true, undoAfter: 50s }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  recoveries: 1
  recoveryMaxMs: 45s
  machinesFaulty: 1
  faultsCleared: true
  peersAlive: 3
