name: steady-under-load
description: |
  Half an hour of work and no fault: nothing may be moved, restarted or run twice, whatever the load.
topology: { peers: 5, runtime: docker }
load:
  - { at: 0s, run: { name: web, onPartition: keep }, count: 10 }
  - { at: 0s, run: { name: ledger, onPartition: stop }, count: 5 }
  - at: 0s
    count: 3
    run:
      name: burner
      image: taskorg/busybox:1
      command: [sh, -c, 'while :; do dd if=/dev/urandom of=/tmp/x bs=1M count=10 2>/dev/null; sleep 1; done']
      onPartition: keep
      stopSignal: SIGKILL
faults: []
watch: 30m
expectations:
  tasksLost: 0
  tasksDoubled: 0
  unchanged: true
  noHealthyMoved: true
  peersAlive: 5
