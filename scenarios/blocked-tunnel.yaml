name: blocked-tunnel
description: |
  A firewall drops the tunnel's port on one machine; it is reported, and its containers move.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: keep }, count: 3 }
faults:
  - { at: 2s, do: tunnel-block, target: 'holder:web-1', whenSettled: true, undoAfter: 60s }
expectations:
  tasksLost: 0
  recoveries: 1
  noHealthyMoved: true
  faultReportedWithinMs: 45s
  machinesFaulty: 1
  faultsCleared: true
