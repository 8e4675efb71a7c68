name: agent-crash
description: |
  The agent of a machine is killed; the supervisor brings it back, and nothing moves or restarts: same start, no new generation.
topology: { peers: 3, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: keep }, count: 3 }
  - { at: 0s, run: { name: ledger, onPartition: stop }, count: 3 }
faults:
  - { at: 2s, do: kill-agent, target: 'holder:web-1', whenSettled: true }
  - { at: 10s, do: kill-agent, target: master, whenSettled: true }
watch: 10s
expectations:
  tasksLost: 0
  tasksDoubled: 0
  settledWithinMs: 10s
  unchanged: true
  peersAlive: 3
