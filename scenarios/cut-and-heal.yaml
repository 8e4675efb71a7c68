name: cut-and-heal
description: |
  A machine with exclusive tasks is cut off: they stop there before they start elsewhere, and nothing runs twice after the heal.
topology: { peers: 5, runtime: docker }
load:
  - { at: 0s, run: { name: ledger, onPartition: stop }, count: 5 }
faults:
  - { at: 2s, do: cut, target: 'holder:ledger-1', whenSettled: true, undoAfter: 15s }
  # During the cut the voters shrink to three, two of which may be machines 1 and 2. All five vote again a few seconds after the heal.
  - { at: 35s, do: partition, groups: [[1, 2], [3, 4, 5]], whenSettled: true, undoAfter: 15s }
watch: 5s
expectations:
  tasksLost: 0
  tasksDoubled: 0
  recoveries: 1
  recoveryMaxMs: 8s
  settledWithinMs: 15s
  noHealthyMoved: true
  peersAlive: 5
