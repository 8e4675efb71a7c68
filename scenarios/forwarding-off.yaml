name: forwarding-off
description: |
  IP forwarding is switched off on one machine; it is reported, and its containers move.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: stop } }
faults:
  - { at: 2s, do: sysctl, setting: net.ipv4.ip_forward=0, target: 'holder:web', whenSettled: true, undoAfter: 45s }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  recoveries: 1
  faultReportedWithinMs: 30s
  machinesFaulty: 1
  faultsCleared: true
