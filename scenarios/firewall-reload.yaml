name: firewall-reload
description: |
  A reload removes Docker's firewall rules on every machine; all are reported, and nothing moves.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: stop, ports: ['8080:80'] } }
faults:
  - { at: 2s, do: firewall-reload, target: all, whenSettled: true, undoAfter: 45s }
expectations:
  tasksLost: 0
  tasksDoubled: 0
  unchanged: true
  faultReportedWithinMs: 30s
  faultsCleared: true
